"""Members join, are promoted and leave; restarts follow the log, whatever the configuration files list."""

import asyncio
from contextlib import ExitStack
from uuid import uuid4

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_client import MemberRole, linearizable
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.joining import add_learner, add_voter, remove
from simulations.proposals import REFUSED, Proposals, read_barrier, read_status, wait_for_agreement

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def list_roles(sim):
    return {member.id: (member.role, member.acting_role) for member in await sim.operator.list_members()}


@simulated(spares=1)
async def test_a_learner_gets_the_root_serves_calls_and_is_promoted(sim):
    await sim.operator.create_key("payments")
    encrypted = await sim.operator.encrypt("payments", b"secret")
    await add_learner(sim, "node-4")
    joined = sim.connect(OPERATOR, ["node-4"])
    assert (await joined.decrypt("payments", encrypted)).plaintext == b"secret"
    assert (await joined.encrypt("payments", b"x")).version == 1
    await sim.operator.rotate_key("payments")
    assert (await joined.get_key("payments", consistency=linearizable())).primary_version == 2
    await asyncio.sleep(2)
    learner = {member.id: member for member in await sim.operator.list_members()}["node-4"]
    assert (learner.role, learner.acting_role) == (MemberRole.LEARNER, MemberRole.LEARNER)
    assert (learner.holds_root, learner.behind) == (True, 0)

    request = uuid4()
    assert not (await sim.operator.promote_member("node-4", request_id=request)).replayed
    assert (await sim.operator.promote_member("node-4", request_id=request)).replayed
    await asyncio.sleep(2)
    assert (await list_roles(sim))["node-4"] == (MemberRole.VOTER, MemberRole.VOTER)


@simulated(policy="pqc_only", spares=1)
async def test_a_learner_serves_reads_but_does_not_count_for_a_quorum(sim):
    proposals = Proposals(sim)
    followers = list_followers(sim)
    learner = await add_learner(sim, "node-4")
    assert await proposals.propose(learner, "forwarded") == "OK"
    assert await read_barrier(learner) == "OK"
    with sim.isolate(followers[0]):
        with sim.isolate(learner.name):
            assert await proposals.propose(sim.leader, "two-of-three-voters") == "OK"
        assert await read_barrier(learner) == "OK"
        with sim.isolate(followers[1]):
            write, read = await asyncio.gather(proposals.propose(learner, "one-voter"), read_barrier(learner))
    assert write in {"OUTCOME_UNKNOWN", *REFUSED}
    assert read == "NO_QUORUM"


@simulated(policy="pqc_only")
async def test_a_removed_member_is_not_readmitted_and_causes_no_election(sim):
    proposals = Proposals(sim)
    leader = sim.leader
    removed = sim.hosts[list_followers(sim)[0]]
    term = read_status(leader).term
    await remove(sim, removed.name)
    assert await sim.wait_until(lambda: not read_status(removed).connected, 5)
    assert await proposals.propose(removed, "unheard", 1) in REFUSED
    removed.kill()
    await asyncio.sleep(20)
    assert (removed.leads, read_status(removed).term, read_status(removed).connected) == (False, term, set())
    assert (sim.leader, read_status(leader).term) == (leader, term)
    assert await proposals.propose(leader, "afterwards") == "OK"
    await proposals.check()


@simulated(spares=1)
async def test_the_leader_is_removed_without_a_failed_call_and_gets_no_new_root(sim):
    await sim.operator.create_key("payments")
    encrypted = await sim.operator.encrypt("payments", b"secret")
    await add_voter(sim, "node-4")
    old = sim.leader
    epoch = sim.truth.active_epoch
    versions = [1]
    removal = asyncio.create_task(remove(sim, old.name))
    while not removal.done() or sim.truth.active_epoch == epoch:
        versions.append((await sim.operator.rotate_key("payments")).version.version)
        assert len(versions) < 100, "the removal or the new root takes too long"
        await asyncio.sleep(0.1)
    await removal
    assert versions == list(range(1, len(versions) + 1))
    await wait_for_root(sim, epoch + 1)
    root = sim.truth.roots[sim.truth.active_epoch]
    assert old.name not in root.confirmed
    assert not old.holds(root)

    with old.keep_down():
        for host in sim.hosts.values():
            host.kill()
        staying = await wait_for_agreement(sim)
        joined = sim.connect(OPERATOR, ["node-4"])
        assert (await joined.decrypt("payments", encrypted)).plaintext == b"secret"
        assert [each.version for each in await joined.list_versions("payments")] == versions
        assert await list_roles(sim) == {host.name: (MemberRole.VOTER, MemberRole.VOTER) for host in staying}
        assert len(staying) == 3


@simulated(nodes=2, spares=2)
async def test_a_removed_leader_hands_over_to_a_member_that_joined_after_it(sim):
    for name in ("node-3", "node-4"):
        await add_voter(sim, name)
    await sim.operator.transfer_leadership("node-3")
    assert await sim.wait_until(lambda: sim.hosts["node-3"].leads)
    for name in ("node-1", "node-2", "node-3"):
        await remove(sim, name)
    assert list(read_status(sim.leader).configuration.voters) == ["node-4"]


@simulated(policy="pqc_only", spares=3, snapshot_after_entries=50, keep_entries=10)
async def test_members_are_replaced_one_by_one_under_load(sim):
    proposals = Proposals(sim)
    new = ["node-4", "node-5", "node-6"]
    with ExitStack() as stack:
        async with proposals.keep_proposing(clients=2):
            for old, name in zip(sim.members, new, strict=True):
                await add_voter(sim, name)
                await remove(sim, old.name)
                stack.enter_context(old.keep_down())
                await old.stop()
                await proposals.wait_for(5)
        for host in sim.members:
            host.kill()
        await proposals.check()
        assert [sorted(read_status(host).configuration.voters) for host in sim.members] == [new] * 3
