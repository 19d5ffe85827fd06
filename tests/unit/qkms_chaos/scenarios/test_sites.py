"""The promises of the scenarios on sites are judged broken when they are."""

from dataclasses import replace

import pytest

from qkms_chaos.checking.history import Op, Outcome
from qkms_chaos.faults import kinds
from qkms_chaos.faults.awaiting import RootSample
from qkms_chaos.faults.nemesis import Happened
from qkms_chaos.scenarios.sites import LOAD, SCENARIOS
from qkms_chaos.workload.faulted import FaultedRun
from qkms_chaos.workload.records import ACTIVATED, RootStep
from qkms_client.types import EpochState, Grade, RootEpoch, RootHop

CUT = kinds.CutFibre("kme-a", "kme-b")
REPAIR = kinds.RepairFibre("kme-a", "kme-b")
FAULTS = {
    "fibre-cut-ring": (CUT, kinds.AskRoot(), kinds.AwaitRoot(), REPAIR),
    "fibre-cut-chain": (CUT, kinds.AskRoot(), kinds.AwaitRefusal(), REPAIR),
    "site-loss": (kinds.AskRoot(), kinds.LoseSite("a"), kinds.AwaitLeader(), kinds.HealNetwork()),
}
DETOUR = RootHop("a-1", "c-1", "a", "c", "key")


def judge(name, hop=DETOUR, grade=Grade.QKD_PQC, late=(), steps=()):
    """The breaches of a run whose fault lasts from second 2 to 3. Operations in `late` come after it."""
    root = RootEpoch(2, EpochState.ACTIVE, grade, (), (), None, None, "", path=(DETOUR, hop))
    calls = [("rotate", "any"), *(("encrypt", key) for key in LOAD.keys)]
    run = FaultedRun(
        ops=[Op("c", call, key, 2.5 + (key in late), 2.6 + (key in late), Outcome.OK) for call, key in calls],
        happened=[Happened(at, at, str(fault)) for at, fault in enumerate(FAULTS[name])],
        root_samples=[RootSample(root, (frozenset("ab"),))],
        root_steps=list(steps),
    )
    return SCENARIOS[name].check(run).breaches


@pytest.mark.parametrize("name", FAULTS)
def test_writes_and_every_key_must_work_during_the_fault(name):
    assert judge(name) == []
    assert judge(name, late=["any"]) == ["no write was acknowledged from 2.00 s to 3.00 s"]
    assert judge(name, late=["chaos-2"]) == ["key chaos-2 was not used from 2.00 s to 3.00 s"]


def test_a_root_must_avoid_the_cut_and_cross_only_under_qkd():
    [over] = judge("fibre-cut-ring", RootHop("b-1", "a-1", "b", "a", "key"))
    assert over.endswith("from b-1 to a-1 over the cut fibre")
    [bare] = judge("fibre-cut-ring", replace(DETOUR, qkd_key_id=""))
    assert bare.endswith("without a QKD key")
    [weak] = judge("fibre-cut-ring", grade=Grade.PQC)
    assert "has grade PQC" in weak


def test_no_root_may_come_while_a_chain_is_cut():
    assert judge("fibre-cut-chain", steps=[RootStep(3.5, ACTIVATED, 2)]) == []
    assert judge("fibre-cut-chain", steps=[RootStep(2.5, ACTIVATED, 2)]) != []
