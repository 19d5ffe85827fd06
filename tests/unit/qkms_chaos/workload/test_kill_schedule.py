"""The schedule of killings: never too many members down at once, and all running again at the end."""

import pytest

from qkms_chaos.faults.kinds import FOLLOWER, LEADER, AskRoot, Kill, KillKme, Revive
from qkms_chaos.faults.nemesis import Happened
from qkms_chaos.workload.kill_schedule import killed_members, plan_kills

NODES = ("node-1", "node-2", "node-3")


@pytest.mark.parametrize("seed", range(20))
def test_each_turn_kills_one_node_and_some_kmes_while_a_root_is_seeded(seed: int) -> None:
    turns = plan_kills(seed, NODES, 60.0)
    assert turns == plan_kills(seed, NODES, 60.0)
    assert len(turns) == 10
    for steps in turns:
        faults = [step.fault for step in steps]
        assert [step.at_s for step in steps] == sorted(step.at_s for step in steps)
        assert steps[0].at_s >= 3.0, "all members run at first"
        assert (faults[0], faults[-1]) == (AskRoot(), Revive())
        assert faults.count(AskRoot()) == 2
        assert sum(isinstance(fault, Kill) for fault in faults) == 1, "a majority remains"
        kmes = [fault.node for fault in faults if isinstance(fault, KillKme)]
        assert 1 <= len(set(kmes)) == len(kmes)
    every = [step.fault for steps in turns for step in steps]
    assert every.count(Kill(LEADER)) == every.count(Kill(FOLLOWER)) == 5
    assert {fault.node for fault in every if isinstance(fault, KillKme)} == set(NODES)


def test_a_short_load_has_one_turn() -> None:
    [steps] = plan_kills(1, NODES, 2.0)
    assert Kill(LEADER) in [step.fault for step in steps]
    assert steps[-1].at_s <= 2.0


def test_killed_members_are_listed() -> None:
    done = [Kill("node-2"), KillKme("node-1"), AskRoot(), Revive()]
    happened = [Happened(1.0, 1.1, str(fault)) for fault in done]
    happened.append(Happened(2.0, 2.1, str(Kill("node-3")), "it could not be"))
    assert killed_members(happened) == ["node-2", "the KME of node-1"]
