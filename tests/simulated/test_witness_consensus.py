"""A witness only votes: it neither leads nor forges, and the loss of a site still needs no operator."""

import asyncio
from contextlib import asynccontextmanager, nullcontext, suppress
from datetime import UTC, datetime
from itertools import count
from statistics import median

import pytest

from qkms.v1 import cluster_pb2 as pb
from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_member
from qkms_chaos.simulation.cluster.episodes.witnesses import trust_witness
from qkms_chaos.simulation.cluster.forgery import Forger
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import HistoryCause, errors
from qkms_client.transport.calls.call import call
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.judge import judge
from qkms_node.cli.journal import accept_loss
from qkms_node.consensus.model.messages import Vote
from qkms_node.consensus.net.frames import frame
from qkms_node.ledger.commands import AdvanceTime
from qkms_node.service.cluster import reconciler
from qkms_node.service.disasters import losses
from simulations.directed import simulated
from simulations.proposals import read_status

pytestmark = [pytest.mark.node, pytest.mark.slow]

THREE = Sites.parse("w:1! a:2 b:3", links="a-b")
FIVE = Sites.parse("w:1! a:2,3 b:4,5", links="a-b")
WITNESS = "node-1"
METRO = {"round_trip_ms": 20, "default_timers": True}


@asynccontextmanager
async def writing(sim):
    """Creates keys at the leader during the block. Yields the names that were acknowledged."""
    kms = sim.connect(OPERATOR, [sim.leader.name], timeout_s=2)
    written = []

    async def write(writer):
        for number in count():
            with suppress(errors.QkmsError):
                written.append((await kms.create_key(f"key-{writer}-{number}")).key_id)

    tasks = [asyncio.create_task(write(writer)) for writer in range(2)]
    await asyncio.sleep(0.2)
    try:
        yield written
    finally:
        for task in tasks:
            task.cancel()


@asynccontextmanager
async def losing_the_leaders_site(sim, cut_before_s):
    """Under load, the site loses the other site first, and then power. Yields the acknowledged keys."""
    site = sim.plan.topology.site_of[sim.leader.name]
    async with writing(sim) as written:
        with sim.isolate(site, but=[WITNESS]):
            await asyncio.sleep(cut_before_s)
            async with sim.lose_site(site):
                yield written


async def require_keys(sim, written):
    assert written
    assert set(written) <= {key.key_id async for key in sim.operator.list_keys()}
    await sim.operator.create_key("afterwards")


@pytest.mark.parametrize(("plan", "cut_before_s"), [({"sites": THREE}, 0.3), ({"sites": FIVE}, 0.05)])
@simulated(**METRO)
async def test_the_other_site_takes_over_from_one_that_was_cut_off_first(sim, plan, cut_before_s):
    async with losing_the_leaders_site(sim, cut_before_s) as written:
        assert await sim.wait_until(lambda: sim.leader in sim.holders, 5)
        await require_keys(sim, written)


@pytest.mark.parametrize("plan", [{"sites": THREE, "seal": "peers"}, {"sites": FIVE}])
@simulated(**METRO)
async def test_after_a_double_failure_the_witness_leads_once_if_an_operator_trusts_it(sim, plan):
    with pytest.raises(errors.MemberNotReady, match="leads"):
        await trust_witness(sim, "node-2")
    async with losing_the_leaders_site(sim, 1.5) as written:
        assert not await sim.wait_until(lambda: sim.leader, 10)
        survivor = next(host.name for host in sim.holders if host.node)
        findings = judge(await sim.operator.status_of_all(), datetime.now(UTC), Caller()).findings
        assert "only a witness has the newest writes" in findings[0].message
        assert any(each.name == "witness-ahead" and f"machine of {survivor}" in each.message for each in findings)

        request = pb.TrustWitnessRequest(confirmed=True)
        admin = sim.connect(OPERATOR, [survivor])
        with pytest.raises(errors.PermissionDenied):
            await admin._run(call(admin._shared, request, pb.TrustWitnessResponse, only=survivor))
        assert (await trust_witness(sim, survivor, confirmed=False)).witness == WITNESS
        assert not await sim.wait_until(lambda: sim.leader, 3)

        assert (await trust_witness(sim, survivor)).header.leader_id in {host.name for host in sim.holders}
        await require_keys(sim, written)
        await asyncio.sleep(0.5)
        forger = Forger(sim, WITNESS, sim.runtime.make_rng("forger"))
        forger.send(survivor, "entries")
        await sim.operator.create_key("the-trust-has-ended")


@simulated(sites=THREE, **METRO)
async def test_a_double_failure_ends_by_itself_when_the_site_returns(sim):
    async with losing_the_leaders_site(sim, 1.5) as written:
        assert not await sim.wait_until(lambda: sim.leader, 3)
    assert await sim.wait_until(lambda: sim.leader in sim.holders)
    await require_keys(sim, written)


@simulated(sites=THREE, **METRO)
async def test_forged_frames_change_nothing(sim):
    await sim.operator.create_key("payments")
    await asyncio.sleep(2)
    forger = Forger(sim, WITNESS, sim.runtime.make_rng("forger"))
    revision = sim.truth.latest.revision
    for kind in forger.kinds:
        leader = sim.leader
        term = read_status(sim.leader).term
        for host in sim.holders:
            forger.send(host.name, kind)
        await asyncio.sleep(2)
        assert [host.node.base.store.revision for host in sim.holders] == [revision] * 2, kind
        assert read_status(sim.leader).configuration.members.keys() == sim.hosts.keys()
        assert kind == "terms" or (sim.leader, read_status(leader).term) == (leader, term), kind
    await sim.operator.rotate_key("payments")


@simulated(sites=THREE, **METRO)
async def test_a_witness_cannot_keep_deposing_the_leader(sim):
    forger = Forger(sim, WITNESS, sim.runtime.make_rng("forger"))
    leaders = set()
    for _ in range(100):
        for host in sim.holders:
            forger.send(host.name, "terms")
        await asyncio.sleep(0.1)
        leaders |= {read_status(sim.leader).term} if sim.leader else set()
    assert 1 <= len(leaders) <= 3
    await sim.operator.create_key("payments")


@simulated()
async def test_the_highest_term_from_any_member_costs_one_election(sim):
    leader = sim.leader.name
    sim.network.send(next(name for name in sim.hosts if name != leader), leader, frame(Vote(2**62, False)))
    await asyncio.sleep(1)
    await sim.operator.create_key("payments")


@simulated(sites=Sites.parse("a:1 b:2 w:+3!", links="a-b"), **METRO)
async def test_an_emptied_node_remembers_a_witness_that_its_configuration_lacks(sim):
    member = get_member("node-3")
    await sim.operator.add_member("node-3", member.raft_address, member.rpc_address, site="w", witness=True)
    sim.install("node-3", sim.truth.members, joining=True)
    await sim.retry(lambda: sim.operator.promote_member("node-3"))
    await asyncio.sleep(3)
    leader = sim.leader
    [emptied] = set(sim.holders) - {leader}
    with sim.isolate(emptied.name, but=["node-3"]):
        emptied.replace_disk()
        assert await sim.wait_until(lambda: emptied.node and "node-3" in read_status(emptied).connected)
        forger = Forger(sim, "node-3", sim.runtime.make_rng("forger"))
        for kind in ("members", "entries", "snapshot"):
            forger.send(emptied.name, kind)
            await asyncio.sleep(1)
        assert (read_status(emptied).leader_id, read_status(emptied).applied_index) == (None, 1)
    assert await sim.wait_until(lambda: emptied.node.base.store.revision == sim.truth.latest.revision)


@pytest.mark.parametrize("witness", ["far", "near"])
def test_a_write_takes_at_most_one_round_trip_longer(witness, monkeypatch):
    """Without its mark, a witness gets entries as in 0.3.0. `near`: it is beside the leader."""
    medians_ms = []

    @simulated(sites=THREE, **METRO)
    async def measure(sim):
        leader = sim.leader.name
        times = []
        sim.network.slowest_s = 0.0003
        sim.network.nearby |= {(leader, WITNESS), (WITNESS, leader)} if witness == "near" else set()
        for _ in range(30):
            begun = sim.runtime.now
            await sim.hosts[leader].process.spawn(sim.leader.node.base.proposer.execute(AdvanceTime()))
            times.append(sim.runtime.now - begun)
        medians_ms.append(1000 * median(times))

    with monkeypatch.context() as patch:
        list_changes = reconciler.list_changes
        patch.setattr(reconciler, "list_changes", lambda wanted, status, _: list_changes(wanted, status))
        measure()
    measure()
    before, after = medians_ms
    print(f"write latency with a {witness} witness: {before:.1f} ms before, {after:.1f} ms after")
    assert 20 <= after <= before + 20 + 2 * 0.3


@simulated(sites=THREE, **METRO)
async def test_another_voter_records_the_loss_that_a_witness_accepts(sim, monkeypatch):
    monkeypatch.setattr(losses, "keep_owner", nullcontext)  # simulated files have no owner
    await sim.operator.create_key("payments")
    witness = sim.hosts[WITNESS]
    lost = sim.leader
    [survivor] = set(sim.holders) - {lost}

    async def is_reminded():
        return any(each.code == "loss-unrecorded" for each in (await sim.operator.status(WITNESS)).findings)

    async def accept():
        accept_loss(witness.config.node.data_dir, confirmed=True)

    with lost.keep_down():
        with witness.keep_down():
            lost.kill()
            witness.replace_disk()
        assert not await sim.wait_until(lambda: sim.leader, 5)
        with witness.keep_down():
            witness.kill()
            command = sim.runtime.start_process(WITNESS)
            await command.spawn(accept())
            command.kill()
        assert await sim.wait_until(lambda: sim.leader is survivor)
        assert not await sim.wait_until(lambda: sim.truth.latest.history, 3)
        witness.kill()
        await asyncio.sleep(5)
        assert await is_reminded()
        accept_loss(survivor.config.node.data_dir, confirmed=True, of_witness=True)
        assert await sim.wait_until(lambda: sim.truth.latest.history, 3)
        assert (await sim.operator.status(survivor.name)).history.cause is HistoryCause.LOSS_ACCEPTED
        await asyncio.sleep(3)
        assert not await is_reminded()
