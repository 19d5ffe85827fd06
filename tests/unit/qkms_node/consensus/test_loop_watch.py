"""A leader whose event loop hangs hands over; one on a busy or paused machine does not."""

import pytest
from structlog.testing import capture_logs

from basics.eventually import eventually, until
from consensus_rigs.raft_world import leader_of
from consensus_rigs.toy_member import Tally
from consensus_rigs.world_steps import others, write
from qkms_node.consensus import loop_watch
from qkms_node.consensus.engine import SyncObjReplica, Timing
from qkms_node.consensus.loop_watch import LoopWatch

pytestmark = pytest.mark.node


def find_stalls(seconds, step_s, loop_every_s, timing=None):
    """The times at which the watch reports a loop that runs this often."""
    posted = []
    stalls = []
    ran_at = 0.0
    watch = LoopWatch(posted.append, timing or Timing())
    for now in (step * step_s for step in range(int(seconds / step_s))):
        if now - ran_at >= loop_every_s:
            ran_at = now
            while posted:
                posted.pop()()
        if watch.step(now):
            stalls.append(now)
        assert len(posted) <= 1
    return stalls


def test_stall_begins_after_five_seconds_and_ends_when_the_loop_runs():
    stalls = find_stalls(12, 0.05, loop_every_s=8)
    assert (stalls[0], stalls[-1]) == pytest.approx((5.2, 7.95), abs=0.11)


def test_busy_loop_paused_process_and_slow_machine_are_not_stalls():
    assert not find_stalls(100, 0.05, loop_every_s=4.5)
    assert not find_stalls(600, 30, loop_every_s=90)
    assert not find_stalls(100, 0.05, loop_every_s=20, timing=Timing(election_timeout_max_s=5))


def leads(world, name):
    return all(node.raft.core.leader == name for node in world.nodes.values())


def test_stalled_leader_hands_over_to_the_voter_that_is_not_stalled(make_world):
    world = make_world()
    first = leader_of(world)
    write(world, first, 1)
    second, third = sorted(others(world, first))
    for name in (first, second):
        world.nodes[name].raft.core.is_stalled = True
    assert world.run(15, until=lambda: leads(world, third))
    assert [name for name, event, _ in world.reports if event == "consensus.leading"] == [first, third]
    write(world, third, 1)
    world.settle()


async def test_engine_notices_its_blocked_loop(tmp_path, authority, three_members, monkeypatch):
    monkeypatch.setattr(loop_watch, "STALL_S", 0.3)
    monkeypatch.setattr(loop_watch, "STALL_ELECTIONS", 0)
    address = three_members["node-1"]
    with capture_logs() as lines:

        def get_last():
            events = [line["event"] for line in lines if "event_loop" in line["event"]]
            return events[-1] if events else ""

        async def has_resumed():
            return get_last() == "consensus.event_loop_resumed"

        tls = authority.node("node-1")
        replica = SyncObjReplica("node-1", {"node-1": address}, address, tls, tmp_path / "data", Tally())
        await replica.start()
        try:
            until(lambda: get_last() == "consensus.event_loop_stalled")
            await eventually(has_resumed)
        finally:
            await replica.stop()
