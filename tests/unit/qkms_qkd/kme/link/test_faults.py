"""Faults of a running link, set from either end: their effect on the status and on keys."""

import pytest

from basics.eventually import until
from kmes.kme_network import KmeNetwork

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def stock_is_steady(pair: KmeNetwork) -> bool:
    """Whether no key arrives at either end during five discarded blocks, once earlier keys have arrived."""
    pair.wait_discarded("kme-1", "kme-2", 1)
    ends = [("kme-1", "kme-2"), ("kme-2", "kme-1")]
    stored = [pair.stored(*end) for end in ends]
    pair.wait_discarded("kme-1", "kme-2", 5)
    return stored == [pair.stored(*end) for end in ends]


@pytest.mark.parametrize("end", [("kme-1", "kme-2"), ("kme-2", "kme-1")])
async def test_a_cut_link_is_down_and_produces_no_keys_until_it_is_repaired(
    pair: KmeNetwork, end: tuple[str, str]
) -> None:
    pair.wait_stored("kme-1", "kme-2", 2)
    changed = pair.set_faults(*end, cut=True)
    assert (changed["link_state"], changed["qber"], changed["skr_bps"]) == ("down", None, 0.0)
    async with pair.both_ends("kme-1", "kme-2") as (master, slave):
        until(lambda: all_down(pair), "both ends see the cut")
        pair.wait_discarded("kme-1", "kme-2", 2)  # before that, an earlier report may still arrive at kme-2
        for link in (master, slave):
            status = await link.status()
            assert (status.up, status.qber, status.skr_bps) == (False, None, 0.0)
        assert stock_is_steady(pair)
        # Keys distilled before the cut are still valid.
        [drawn] = await master.draw()
        assert (await slave.collect([drawn.key_id]))[0].key == drawn.key
        pair.drain("kme-1", "kme-2")
        pair.set_faults(*end)
        until(lambda: not all_down(pair), "both ends see the link up")
        pair.wait_stored("kme-1", "kme-2", 2)


def all_down(pair: KmeNetwork) -> bool:
    ends = [pair.admin_links("kme-1")["kme-2"], pair.admin_links("kme-2")["kme-1"]]
    return all(end["link_state"] == "down" for end in ends)


async def test_an_eavesdropper_raises_the_qber_and_stops_the_keys(pair: KmeNetwork) -> None:
    pair.wait_stored("kme-1", "kme-2", 2)
    pair.set_faults("kme-2", "kme-1", intercept_resend=0.4)
    pair.wait_discarded("kme-1", "kme-2", 2)  # before that, an earlier report may still arrive at kme-2
    async with pair.both_ends("kme-1", "kme-2") as (master, slave):
        for link, name in ((master, "kme-1"), (slave, "kme-2")):
            until(lambda name=name: measured(pair, name) > 0.11, f"{name} measures Eve")
            status = await link.status()
            assert status.qber == pytest.approx(0.0331 + 0.1 * (1 - 2 * 0.033), abs=1e-3)
            assert (status.up, status.skr_bps) == (True, 0.0)
        pair.wait_discarded("kme-1", "kme-2", 1)
        pair.drain("kme-1", "kme-2")
        assert stock_is_steady(pair)
        assert pair.stored("kme-1", "kme-2") == 0
    pair.set_faults("kme-2", "kme-1", intercept_resend=0.0)
    pair.wait_stored("kme-1", "kme-2", 10)
    assert measured(pair, "kme-1") < 0.04


def measured(pair: KmeNetwork, name: str) -> float:
    [link] = pair.admin_links(name).values()
    return float(link["qber"] or 0.0)


def test_a_degraded_link_yields_and_reports_a_lower_rate(pair: KmeNetwork) -> None:
    pair.wait_stored("kme-1", "kme-2", 1)
    good = pair.admin_links("kme-1")["kme-2"]
    bad = pair.set_faults("kme-1", "kme-2", extra_misalignment=0.02)
    assert bad["qber"] == pytest.approx(good["qber"] + 0.02, abs=1e-4)
    assert 0 < bad["skr_bps"] < good["skr_bps"]


def test_faults_survive_a_restart(pair: KmeNetwork) -> None:
    pair.set_faults("kme-1", "kme-2", cut=True, intercept_resend=0.1)
    assert pair.stop("kme-1") == 0
    pair.start("kme-1")
    faults = pair.admin_links("kme-1")["kme-2"]["faults"]
    assert faults == {"cut": True, "intercept_resend": 0.1, "extra_misalignment": 0.0}


@pytest.mark.parametrize(
    ("body", "named"),
    [
        ({"intercept_resend": 2}, "intercept_resend"),
        ({"extra_misalignment": 0.6}, "extra_misalignment"),
        ({"cut": "yes"}, "$.cut"),
        ({"flood": True}, "flood"),
        ([], "object"),
    ],
)
def test_an_invalid_fault_is_named_and_changes_nothing(quiet_pair: KmeNetwork, body: object, named: str) -> None:
    with quiet_pair.http(quiet_pair.operator, quiet_pair.url("kme-1")) as http:
        answer = http.put("/admin/v1/links/kme-2/faults", json=body)
    assert answer.status_code == 400
    assert named in answer.json()["message"]
    faults = quiet_pair.admin_links("kme-1")["kme-2"]["faults"]
    assert faults == {"cut": False, "intercept_resend": 0.0, "extra_misalignment": 0.0}


def test_faults_of_an_unknown_link_are_refused(quiet_pair: KmeNetwork) -> None:
    with quiet_pair.http(quiet_pair.operator, quiet_pair.url("kme-1")) as http:
        answer = http.put("/admin/v1/links/kme-9/faults", json={})
    assert answer.status_code == 404
    assert "kme-9" in answer.json()["message"]


def test_setting_faults_reports_an_unreachable_running_end(pair: KmeNetwork) -> None:
    pair.wait_stored("kme-1", "kme-2", 1)
    pair.stop("kme-1")
    with pair.http(pair.operator, pair.url("kme-2")) as http:
        answer = http.put("/admin/v1/links/kme-1/faults", json={"cut": True})
    assert answer.status_code == 503
    assert "kme-1" in answer.json()["message"]
