"""Members of every kind are replaced by the steps of `plan_replacement`, each planned by a client of its own."""

import asyncio
import dataclasses

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import Grade, MemberRole, errors, linearizable
from qkms_client import ReplacementAction as Action
from qkms_client.types import RootPolicy
from simulations.directed import list_followers, simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def replace(sim, old, new):
    """Takes every step, and stops the old node; returns the changes and the warnings."""
    changes = []
    warnings = set()
    async with asyncio.timeout(120):
        while True:
            kms = sim.connect(OPERATOR)
            step = await sim.retry(lambda kms=kms: kms.plan_replacement(old, new, host=new))
            warnings |= set(step.warnings)
            member = step.successor
            match step.action:
                case Action.ADD:
                    place = {"site": member.site, "witness": member.witness, "replaces": old}
                    await kms.add_member(new, member.raft_address, member.rpc_address, **place)
                    sim.install(new, sim.truth.members, joining=True)
                case Action.PROMOTE:
                    await kms.promote_member(new)
                case Action.REMOVE:
                    await kms.remove_member(old)
                case Action.WAIT:
                    await asyncio.sleep(0.3)
                    continue
                case Action.DONE:
                    return changes, warnings
            changes.append(step.action)


async def require_served(sim, node, encrypted):
    """The root is new, and the node decrypts what was encrypted before."""
    await wait_for_root(sim, 2)
    assert (await sim.connect(OPERATOR, [node]).decrypt("payments", encrypted)).plaintext == b"secret"


async def encrypt(sim):
    await sim.operator.create_key("payments")
    return await sim.operator.encrypt("payments", b"secret")


async def declare(sim, policy):
    known = await sim.operator.get_topology(consistency=linearizable())
    wanted = dataclasses.replace(known.declared, root_policy=policy)
    await sim.operator.set_topology(wanted, expected_revision=known.revision)


async def describe(sim):
    return {
        m.id: (m.acting_role.name, m.site, m.witness) for m in await sim.operator.list_members(sim.leader.name)
    }


@pytest.mark.parametrize(("plan", "is_dead"), [({}, False), ({}, True), ({"nodes": 1}, False)])
@simulated(spares=1, policy="pqc_only")
async def test_the_leader_is_replaced(sim, plan, is_dead):
    encrypted = await encrypt(sim)
    old = sim.leader
    new = sim.plan.machines[-1]
    with old.keep_down():
        if is_dead:
            old.kill()
        assert await replace(sim, old.name, new) == ([Action.ADD, Action.PROMOTE, Action.REMOVE], set())
        old.kill()
        await require_served(sim, new, encrypted)
        members = await describe(sim)
    assert (len(members), members[new][0], old.name in members) == (sim.plan.nodes, "VOTER", False)


@simulated(sites=Sites.parse("a:1 b:2,+4 w:3!,+5!", links="a-b"))
async def test_the_only_node_of_a_site_and_a_witness_are_replaced(sim):
    encrypted = await encrypt(sim)
    _, warnings = await replace(sim, "node-2", "node-4")
    assert "while both node-2 and node-4 vote, the cluster can take 0 instead of 1 site failures" in warnings
    assert not any(warning.startswith("afterwards") for warning in warnings)
    await replace(sim, "node-3", "node-5")
    await require_served(sim, "node-4", encrypted)
    assert await describe(sim) == {
        "node-1": ("VOTER", "a", False),
        "node-4": ("VOTER", "b", False),
        "node-5": ("VOTER", "w", True),
    }
    assert {use.grade for use in (await sim.operator.status("node-4")).epoch_uses} == {Grade.QKD_PQC}


@simulated(spares=2, policy="pqc_only")
async def test_a_learner_is_replaced_by_a_learner(sim):
    await sim.operator.add_member("node-4", "node-4:9101", "node-4:9201")
    sim.install("node-4", sim.truth.members, joining=True)
    await wait_for_root(sim)
    assert (await replace(sim, "node-4", "node-5"))[0] == [Action.ADD, Action.REMOVE]
    assert (await replace(sim, "node-4", "node-5"))[0] == [], "a further run does not promote it"
    assert (await describe(sim))["node-5"][0] == "LEARNER"


@simulated(nodes=9, spares=1, policy="pqc_only")
async def test_one_of_nine_voters_goes_before_its_successor_is_promoted(sim):
    changes, warnings = await replace(sim, list_followers(sim)[0], "node-10")
    assert changes == [Action.ADD, Action.REMOVE, Action.PROMOTE]
    assert "until node-10 is promoted, the cluster can take 3 instead of 4 node failures" in warnings
    members = await sim.operator.list_members(sim.leader.name)
    assert [member.acting_role for member in members] == [MemberRole.VOTER] * 9


@simulated(spares=2, policy="pqc_only")
async def test_a_removed_member_gets_one_successor(sim):
    old = list_followers(sim)[0]
    await sim.operator.remove_member(old)
    assert (await replace(sim, old, "node-4"))[0] == [Action.ADD, Action.PROMOTE]
    with pytest.raises(errors.MemberExists, match=f"node-4 already replaces {old}"):
        await sim.operator.plan_replacement(old, "node-5", host="node-5")
    with pytest.raises(errors.MemberNotFound):
        await sim.operator.add_member("node-5", "node-5:9101", "node-5:9201", replaces="node-9")


@simulated(sites=Sites.parse("a:1,2 b:3,+4", links="a-b"))
async def test_a_successor_that_pqc_only_keeps_from_an_old_epoch_waits_and_the_status_says_why(sim):
    kms = sim.operator
    encrypted = await encrypt(sim)
    await declare(sim, RootPolicy.PQC_ONLY)
    await kms.rotate_root()
    await wait_for_root(sim, 2)
    with sim.hosts["node-3"].keep_down():
        sim.hosts["node-3"].kill()
        replacing = asyncio.create_task(replace(sim, "node-3", "node-4"))
        await asyncio.sleep(30)
        step = await kms.plan_replacement("node-3", "node-4", host="node-4")
        assert (step.action, "root of epoch 1" in step.description) == (Action.WAIT, True)
        assert "set prefer_qkd (qkms root policy)" in (await kms.status("node-1")).seeding

        await declare(sim, RootPolicy.PREFER_QKD)
        await replacing
        await require_served(sim, "node-4", encrypted)


@simulated()
async def test_a_successor_with_the_same_id_has_a_certificate_that_is_not_revoked(sim):
    [node, *_] = list_followers(sim)
    with sim.hosts[node].keep_down():
        sim.hosts[node].kill()
        await sim.operator.remove_member(node)
        assert await sim.wait_until(lambda: node not in sim.truth.members)
        sim.hosts[node].config = None
        sim.hosts[node].replace_disk()
    await replace(sim, node, node)
    assert not [warning for warning in (await sim.operator.status(node)).warnings if "revoked" in warning]


@simulated(sites=Sites.parse("a:1 b:2 c:3", links="a-b a-c b-c"))
async def test_the_status_says_why_pqc_only_keeps_a_node_from_opening_its_envelope(sim):
    encrypted = await encrypt(sim)
    [node, other] = list_followers(sim)
    with sim.hosts[node].keep_down():
        sim.hosts[node].kill()
        await sim.operator.rotate_root()
        assert await sim.wait_until(lambda: sim.truth.active_epoch == 2 and node in sim.truth.roots[2].shares)
        await declare(sim, RootPolicy.PQC_ONLY)
    await asyncio.sleep(10)
    assert f"{node} needs root epoch 2: it crosses sites only by QKD" in (await sim.operator.status(other)).seeding
    await declare(sim, RootPolicy.PREFER_QKD)
    await require_served(sim, node, encrypted)


@simulated(nodes=2, spares=1, policy="pqc_only")
async def test_the_successor_confirms_a_version_that_the_old_voter_has_not(sim):
    await encrypt(sim)
    [old] = list_followers(sim)
    await sim.operator.seal(old)
    staged = await sim.operator.stage_version("payments")
    await replace(sim, old, "node-3")
    assert (await sim.operator.validate_version(staged)).version == 2


@simulated(policy="pqc_only")
async def test_a_member_needs_two_addresses_of_its_own_that_others_can_dial(sim):
    for raft, rpc, problem in (
        ("0.0.0.0:9101", "node-4:9201", "an address to listen on"),
        ("node-4:9101", "[0::0]:9201", "an address to listen on"),
        ("10.0.0.300:9101", "node-4:9201", "neither an IP address nor a host name"),
        ("node-4:9101", "NODE-4:9101", "both have the address"),
        ("node-1:9201", "node-4:9201", "raft_address node-1:9201 is that of node-1"),
        ("node-4:9101", "Node-1.:9101", "is that of node-1"),
    ):
        with pytest.raises((errors.InvalidField, errors.MemberExists), match=problem):
            await sim.operator.add_member("node-4", raft, rpc)
    assert "node-4" not in [each.id for each in await sim.operator.list_members()]
