"""Runs of the general workload: a handful of seeds pass, repeat exactly, and notice a broken product."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from qkms_chaos.simulation import cluster as package
from qkms_chaos.simulation.cluster import campaign
from qkms_chaos.simulation.cluster.checks import INVARIANTS
from qkms_chaos.simulation.cluster.rare_states import RARE_STATES
from qkms_chaos.simulation.cluster.run import Task, draw, run
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_chaos.simulation.command import simulate
from qkms_node.audit.call_log import CallLog
from qkms_node.ledger import apply
from qkms_node.ledger.keys import lead_time, staging
from qkms_node.ledger.state import State
from qkms_node.ledger.store.changes import Changes
from qkms_node.service.keys.versions import Versions
from qkms_node.service.ledger.freshness import Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_epochs.redistribution import Redistribution
from qkms_node.service.root_store import roots
from qkms_node.service.root_store.seals.keyfile import KeyFileSeal

pytestmark = pytest.mark.node

SOURCE = "".join(path.read_text() for path in Path(package.__file__).parent.rglob("*.py"))


@pytest.mark.parametrize("seed", [4, 5, *(pytest.param(seed, marks=pytest.mark.soak) for seed in (6, 7))])
def test_the_invariants_hold(seed):
    assert run(Task(seed)).breach is None


@pytest.mark.slow
def test_a_seed_repeats_its_run_in_another_process():
    printed = CliRunner().invoke(simulate, ["--cluster", "--seeds", "5", "--json", "--workers", "1"])
    assert printed.exit_code == 0
    assert json.loads(printed.output)["digest"] == run(Task(5)).digest != run(Task(5, only=())).digest


def answer_before_the_record(monkeypatch):
    write = CallLog.write
    monkeypatch.setattr(CallLog, "write", lambda log, records, wait=True: write(log, records, wait=False))


def forget_requests(monkeypatch):
    monkeypatch.setattr(apply, "replay", lambda *_: None)
    monkeypatch.setattr("qkms_node.service.keys.key_material.replay", lambda *_: None)


def store_roots_in_clear(monkeypatch):
    monkeypatch.setattr(KeyFileSeal, "seal", lambda _, payload: payload)
    monkeypatch.setattr(KeyFileSeal, "open", lambda _, data: data)


def hide_relays(monkeypatch):
    make = Redistribution.make_envelope
    monkeypatch.setattr(
        Redistribution, "make_envelope", lambda *args, **named: replace(make(*args, **named), relays=())
    )


def keep_versions_when_sealed(monkeypatch):
    monkeypatch.setattr(Versions, "wipe", lambda _: None)


def ignore_staleness(monkeypatch):
    monkeypatch.setattr(Freshness, "within", lambda *_: True)


def lose_count_in_snapshots(monkeypatch):
    restore = LedgerStore.restore

    def restore_wrongly(store, chunks):
        install = restore(store, chunks)
        return lambda: (install(), setattr(store._state, "revision", store.revision - 1))[0]

    monkeypatch.setattr(LedgerStore, "restore", restore_wrongly)


def forget_deleted_rows(monkeypatch):
    note = Changes.note
    monkeypatch.setattr(Changes, "note", lambda changes, table, key, new: new and note(changes, table, key, new))


def keep_ended_roots(monkeypatch):
    async def erase(*_):
        pass

    monkeypatch.setattr(roots.RootStore, "erase", erase)


def cut_lead_times_short(monkeypatch):
    for module in (lead_time, staging):
        monkeypatch.setattr(module, "find_ready_ms", lambda _state, _key, staged: staged.validate_ms + 900)


@pytest.mark.parametrize(
    ("damage", "invariant", "first"),
    [
        (answer_before_the_record, "audited", 0),
        (forget_requests, "one-effect", 25),
        (store_roots_in_clear, "no-secret-on-disk", 0),
        (hide_relays, "honest-grade", 28),
        (ignore_staleness, "staleness-bound", 1),
        (lose_count_in_snapshots, "ledgers-agree", 0),
        (forget_deleted_rows, "frames-merge", 0),
        (keep_ended_roots, "recovers", 0),
        (cut_lead_times_short, "lead-time-kept", 0),
    ],
)
@pytest.mark.slow
def test_an_invariant_notices_a_broken_product(monkeypatch, damage, invariant, first):
    """The seed `first` is known to show the damage; later ones are tried in case the runs have changed."""
    damage(monkeypatch)
    breaches = (run(Task(seed)).breach for seed in range(first, first + 60))
    assert any(breach and breach.invariant == invariant for breach in breaches)


@pytest.mark.slow
def test_a_long_seal_reveals_versions_in_memory(monkeypatch):
    keep_versions_when_sealed(monkeypatch)

    def list_long_seals(seed):
        return tuple(each.number for each in draw(Runtime(seed))[1] if each.kind == "seal" and each.seconds > 2)

    breaches = (run(Task(seed, only)).breach for seed in range(16, 116) if (only := list_long_seals(seed)))
    assert any(breach and breach.invariant == "sealed-holds-nothing" for breach in breaches)


@pytest.mark.slow
def test_a_disaster_reveals_reused_version_numbers(monkeypatch):
    monkeypatch.setattr(State, "first_version", 1)
    later = {seed: tuple(each.number for each in draw(Runtime(seed))[1] if each.phase) for seed in range(28, 88)}
    breaches = (run(Task(seed, only)).breach for seed, only in later.items() if only)
    assert any(breach and breach.invariant == "histories-differ" for breach in breaches)


@pytest.mark.slow
def test_a_failure_is_printed_at_once_and_shrunk_to_the_episodes_that_it_needs(monkeypatch):
    answer_before_the_record(monkeypatch)
    monkeypatch.setattr(campaign, "start_workers", lambda _: ThreadPoolExecutor(1))  # where the product is broken
    printed = CliRunner().invoke(simulate, ["--cluster", "--seeds", "5"])
    assert printed.exit_code == 1
    steps = (
        r"\Aseed 5: [^\n]*audited",
        r"shortening seed 5",
        r"  0 of \d+ episodes still fail",
        r"breach +audited",
        r"shortened:  qkms-chaos simulate --cluster --seeds 5 --only none --timeline",
    )
    assert re.search(".*".join(steps), printed.output, re.DOTALL), printed.output


@pytest.mark.slow
def test_a_campaign_that_must_reach_every_rare_state_names_those_it_missed():
    printed = CliRunner().invoke(simulate, ["--cluster", "--seeds", "4", "--only", "none", "--all-states"])
    assert printed.exit_code == 1
    assert re.search(r"a node is rebuilt +│ +never", printed.output)
    assert "0 of 1 runs failed" in printed.output
    assert re.search("no run reached: .*a node is rebuilt", printed.stderr)


@pytest.mark.parametrize("options", [["--cluster", "--nodes", "5"], ["--cluster", "--steps", "9"], ["--json"]])
def test_an_option_of_the_other_simulation_is_refused(options):
    printed = CliRunner().invoke(simulate, options)
    assert (printed.exit_code, "cannot be used" in printed.output) == (2, True)


def test_the_lists_of_invariants_and_rare_states_are_complete():
    assert set(re.findall(r'breach\(\s*"([a-z-]+)"', SOURCE)) == set(INVARIANTS)
    assert set(re.findall(r'reach\("([^"]+)"', SOURCE.replace("breach(", ""))) <= set(RARE_STATES)
