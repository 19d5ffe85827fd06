"""The recoveries of docs/operate/recovery.md that begin with one surviving node."""

import asyncio
from contextlib import closing, nullcontext, suppress

import pytest
from msgspec.structs import replace

from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.episodes.witnesses import trust_witness
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import HistoryCause, QkmsError
from qkms_node.cli.journal import accept_loss
from qkms_node.service.disasters import losses
from simulations.directed import simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def type_command(sim, host, function):
    async def run():
        return function()

    process = sim.runtime.start_process(host.name)
    result = await process.spawn(run())
    process.kill()
    return result


@simulated(policy="pqc_only")
async def test_a_cut_off_leader_names_its_last_version_and_rotates_the_key(sim):
    for key in ("payments", "letters"):
        await sim.operator.create_key(key)
    await asyncio.sleep(2)
    survivor = sim.leader
    lost = [host for host in sim.members if host is not survivor]

    def continue_alone():
        with closing(losses.open_survivor(survivor.config)) as journal:
            losses.continue_alone(survivor.config, journal)
            return [each[:2] for each in losses.find_doubtful(journal)]

    with sim.isolate(survivor.name):
        with suppress(QkmsError):
            await sim.connect(OPERATOR, [survivor.name]).rotate_key(
                "payments", expected_primary_version=1, timeout=1
            )
        await sim.connect(OPERATOR, [host.name for host in lost]).rotate_key("payments")
        with survivor.keep_down():
            survivor.lose_power()
            for host in lost:
                host.config = None
                host.lose_power()
            sim.truth.lose_entries()
            assert await type_command(sim, survivor, continue_alone) == [("payments", 2)]
    assert await sim.wait_until(lambda: sim.truth.latest.keys["payments"].primary > 1_000)
    assert (sim.truth.contested, sim.truth.latest.keys["letters"].primary) == ({("payments", 2)}, 1)


@pytest.mark.parametrize(("plan", "was_restored"), [({}, False), ({"policy": "pqc_only"}, False), ({}, True)])
@simulated(sites=Sites.parse("w:1! a:2 b:3", links="a-b"))
async def test_a_witness_and_the_shares_bring_everything_back(sim, plan, was_restored, monkeypatch):
    monkeypatch.setattr(losses, "keep_owner", nullcontext)  # simulated files have no owner
    shares = await sim.operator.init_recovery(3, 2)
    await sim.operator.create_key("payments")
    encrypted = await sim.operator.encrypt("payments", b"secret")
    await asyncio.sleep(2)
    first, second = sim.holders
    with second.keep_down():
        with first.keep_down():
            for host in (first, second):
                host.lose_power()
                host.replace_disk()
            first.config = replace(first.config, cluster=replace(first.config.cluster, await_restore=was_restored))
        assert not await sim.wait_until(lambda: sim.leader, 5)
        with first.keep_down():
            first.kill()
            await type_command(sim, first, lambda: accept_loss(first.config.node.data_dir, confirmed=True))
        await sim.retry(lambda: trust_witness(sim, first.name))
        assert await sim.wait_until(lambda: sim.leader is first)
        await sim.retry(lambda: sim.operator.open_recovery(first.name, shares.texts))
        assert (await sim.operator.decrypt("payments", encrypted)).plaintext == b"secret"
    await wait_for_root(sim)
    assert (await sim.operator.status(second.name)).history.cause is HistoryCause.LOSS_ACCEPTED
    await sim.operator.rotate_root()
    await wait_for_root(sim, sim.truth.active_epoch + 1)
