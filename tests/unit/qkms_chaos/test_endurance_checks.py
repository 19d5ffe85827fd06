"""What the endurance run counts as a leak, an internal error, or a bug in a response."""

import random

import pytest

from qkms_chaos.checking.logs import check_logs
from qkms_chaos.endurance.growth import KEY_NAMES, MEMORY, REQUESTS, find_leaks, find_leftovers
from qkms_chaos.endurance.outcomes import Activity, Outcomes, Refused, WrongResponse
from qkms_client import errors


@pytest.mark.parametrize("name", ["descriptors", "tasks", "MiB"])
@pytest.mark.parametrize(
    ("values", "leaks"),
    [
        pytest.param([40, 50, 60, 300, 80, 90, 100, 110], True, id="a rising floor"),
        pytest.param([10, 20, 40, 90, 100, 100, 101, 101], False, id="a pool that fills"),
        pytest.param([40, 100, 40, 200, 41, 300, 42, 400], False, id="bursts"),
    ],
)
def test_only_steady_growth_is_a_leak(name, values, leaks):
    assert bool(find_leaks([{name: value} for value in values for _ in range(5)])) is leaks


@pytest.mark.parametrize(
    ("growth", "leaks"),
    [
        pytest.param({MEMORY: 20, REQUESTS: 30_000}, False, id="remembered requests"),
        pytest.param({MEMORY: 20, KEY_NAMES: 10_000}, False, id="deleted keys"),
        pytest.param({MEMORY: 60, REQUESTS: 30_000, KEY_NAMES: 10_000}, False, id="both"),
        pytest.param({MEMORY: 20}, True, id="a process without a ledger"),
        pytest.param({MEMORY: 20, REQUESTS: 400, KEY_NAMES: 60}, True, id="a leak in a short run"),
        pytest.param({MEMORY: 40, REQUESTS: 10_000, KEY_NAMES: 1_500}, True, id="a leak in a long run"),
        pytest.param({MEMORY: 20, "revision": 30_000}, True, id="changes that leave no record"),
        pytest.param({"descriptors": 20, REQUESTS: 30_000}, True, id="records explain only memory"),
    ],
)
def test_only_records_that_must_stay_explain_memory(growth, leaks):
    """`growth` is that of each quarter of the run."""
    samples = [{name: step * quarter for name, step in growth.items()} for quarter in range(4) for _ in range(10)]
    assert bool(find_leaks(samples)) is leaks


def test_a_small_leak_shows_under_a_long_load_that_adds_no_state():
    samples = [{MEMORY: 5 * quarter} for quarter in range(4) for _ in range(100)]
    assert find_leaks(samples) == find_leaks(samples[::10], is_steady=True) == []
    assert find_leaks(samples, is_steady=True) == ["its MiB grew by 5, and then by 5"]


@pytest.mark.parametrize("name", ["descriptors", "threads", "tasks"])
def test_what_clients_have_left_must_be_released_at_rest(name):
    assert find_leftovers({name: 50}, {name: 55}) == []
    assert find_leftovers({name: 50}, {name: 90}) == [f"it has 90 {name} at rest, and began with 50"]


@pytest.mark.parametrize(
    ("line", "breaches"),
    [
        ('{"kind": "ValueError", "event": "node.loop_failed"}', 2),
        ('{"kind": "OSError", "event": "upkeep.step_failed"}', 1),
        ('{"reason": "role ended", "event": "node.failed"}', 2),
        ('{"code": "INTERNAL", "event": "waiting"}', 2),
        ("Traceback (most recent call last):", 2),
        ('{"event": "root.aborted", "level": "error"}', 0),
    ],
)
def test_only_a_faulty_disk_excuses_an_internal_error(tmp_path, line, breaches):
    for name in ("sound", "faulty"):
        (tmp_path / f"{name}.log").write_text(f"{line}\n" * 3)
    assert len(check_logs(tmp_path.iterdir(), ["faulty"]).breaches) == breaches


@pytest.mark.parametrize(
    ("error", "is_breach"),
    [
        (errors.InternalError("incident 1"), True),
        (WrongResponse("HTTP 500"), True),
        (KeyError(), True),
        (errors.NoQuorum("later"), False),
        (Refused("HTTP 503"), False),
        (ConnectionResetError(), False),
    ],
)
async def test_a_pause_explains_refusals_but_no_internal_error(error, is_breach):
    async def act():
        raise error

    outcomes = Outcomes(random.Random(1))
    assert await outcomes.attempt(Activity(act, 0)) != "ok"
    assert bool(outcomes.breaches) is is_breach
