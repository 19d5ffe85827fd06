"""The replicas lose and repeat no proposal when members die, lag, hand over, or run out of disk space."""

import asyncio
from contextlib import ExitStack

import pytest

from qkms_node.consensus.model.replica import NotCommitted
from simulations.directed import list_followers, simulated
from simulations.proposals import (
    Proposals,
    call_replica,
    count_events,
    encode_proposal,
    read_barrier,
    read_names,
    read_status,
    wait_for_successor,
)

pytestmark = [pytest.mark.node, pytest.mark.slow]

TICK_S = 0.05
"""How late a replica may notice that a timeout has passed."""


@simulated(policy="pqc_only")
async def test_killing_the_leader_loses_and_repeats_nothing(sim):
    proposals = Proposals(sim)
    async with proposals.keep_proposing():
        for _ in range(2):
            await proposals.wait_for(30)
            old = sim.leader
            with old.keep_down():
                old.kill()
                await wait_for_successor(sim, old)
                await proposals.wait_for(20)
    await proposals.check()


@pytest.mark.parametrize("end", ["kill", "lose_power"])
@simulated(policy="pqc_only")
async def test_all_members_that_end_at_once_restart_with_the_same_state(sim, end):
    proposals = Proposals(sim)
    async with proposals.keep_proposing():
        for _ in range(2):
            await proposals.wait_for(30)
            for host in sim.members:
                getattr(host, end)()
    await proposals.check()


@simulated(policy="pqc_only")
async def test_a_member_without_a_majority_refuses_in_time(sim):
    proposals = Proposals(sim)
    alone = sim.leader
    with ExitStack() as stack:
        for name in list_followers(sim):
            stack.enter_context(sim.hosts[name].keep_down())
            sim.hosts[name].kill()
        for name, outcomes in (("leading", {"OUTCOME_UNKNOWN", "NO_QUORUM"}), ("deposed", {"NO_QUORUM"})):
            async with asyncio.timeout(1 + TICK_S):
                write, *reads = await asyncio.gather(
                    proposals.propose(alone, name, 1), *(read_barrier(alone, 1) for _ in range(20))
                )
            assert write in outcomes
            assert set(reads) == {"NO_QUORUM"}
        status = read_status(alone)
        assert (alone.leads, status.leader_id, status.connected) == (False, None, set())
        assert status.staleness_s > 1


@simulated(policy="pqc_only", snapshot_after_entries=10, keep_entries=2)
async def test_a_member_that_was_away_too_long_gets_a_snapshot_and_restarts_from_it(sim):
    proposals = Proposals(sim)
    away = sim.hosts[list_followers(sim)[0]]
    installed = count_events(sim, away, "consensus.snapshot_installed")
    with away.keep_down():
        away.kill()
        for n in range(30):
            assert await proposals.propose(sim.leader, f"missed-{n}") == "OK"
    await proposals.check()
    assert count_events(sim, away, "consensus.snapshot_installed") == installed + 1
    for host in sim.members:
        host.kill()
    await proposals.check()
    assert count_events(sim, away, "consensus.snapshot_installed") == installed + 1


@pytest.mark.parametrize("plan", [{"round_trip_ms": ms} for ms in (40, 60, 90)])
@simulated(policy="pqc_only", snapshot_after_entries=1, eager_snapshots=True)
async def test_a_member_catches_up_although_snapshots_are_due_during_its_transfer(sim, plan):
    proposals = Proposals(sim)
    away = sim.hosts[list_followers(sim)[0]]
    installed = count_events(sim, away, "consensus.snapshot_installed")
    with away.keep_down():
        away.kill()
        await asyncio.gather(*(proposals.propose(sim.leader, f"missed-{n}") for n in range(300)))
        await asyncio.sleep(2)
    assert await sim.wait_until(lambda: away.name in read_status(sim.leader).connected)
    await asyncio.sleep(0.3)
    for n in range(40):
        assert await proposals.propose(sim.leader, f"meanwhile-{n}") == "OK"
    await proposals.check()
    assert count_events(sim, away, "consensus.snapshot_installed") == installed + 1


@simulated(policy="pqc_only")
async def test_a_transfer_of_leadership_fails_no_proposal(sim):
    proposals = Proposals(sim)
    async with proposals.keep_proposing(clients=12):
        for name in (*list_followers(sim), sim.leader.name):
            await proposals.wait_for(20)
            old = sim.leader
            term = read_status(sim.leader).term
            await call_replica(old, lambda replica, name=name: replica.transfer_leadership(name, 5))
            assert not old.leads
            heir = await wait_for_successor(sim, old)
            assert (heir.name, read_status(heir).term) == (name, term + 1)
        await proposals.wait_for(20)
    await proposals.check()
    assert set(proposals.outcomes.values()) == {"OK"}


@simulated(policy="pqc_only")
async def test_writes_stop_only_when_every_disk_is_low_and_reads_continue(sim):
    proposals = Proposals(sim)
    first = sim.leader

    def fill(host):
        host.disk.capacity = host.disk.used_bytes() + 15_000  # the floor is 16 KiB

    async def refuse(replica):
        with pytest.raises(NotCommitted, match="RESOURCE_EXHAUSTED"):
            await replica.propose(encode_proposal("refused"), 5)

    fill(first)
    await wait_for_successor(sim, first)
    for host in sim.members:
        assert await proposals.propose(host, f"one-low-{host.name}") == "OK"

    for host in sim.members:
        fill(host)
    await asyncio.sleep(5)
    for host in sim.members:
        assert read_status(host).disk_problem
        assert await call_replica(host, refuse) == "OK"
        assert await read_barrier(host) == "OK"
        assert read_names(host) == set(proposals.outcomes)

    for host in sim.members:
        host.disk.capacity = None
    assert await sim.wait_until(lambda: not any(read_status(host).disk_problem for host in sim.members), 5)
    for host in sim.members:
        assert await proposals.propose(host, f"freed-{host.name}") == "OK"
    await proposals.check()
    assert "refused" not in proposals.applied
