"""A version is not erased before its users could have missed it."""

import asyncio
from datetime import timedelta

import pytest

from qkms_chaos.simulation.cluster.cluster import OPERATOR
from qkms_client import VersionState, errors
from simulations.directed import list_followers, simulated

pytestmark = [pytest.mark.node, pytest.mark.slow]

GRACE = timedelta(seconds=10)


async def encrypt_and_rotate(sim, key="payroll"):
    await sim.operator.create_key(key)
    row = await sim.operator.encrypt(key, b"old")
    await sim.operator.rotate_key(key)
    return row.ciphertext


def read_state(sim):
    return VersionState[sim.truth.latest.versions["payroll", 1].state.name]


async def list_needed(sim):
    findings = [each for node in (await sim.operator.status_of_all()).values() for each in node.findings]
    return [each.subject for each in findings if each.code == "version-still-needed"]


@simulated(policy="pqc_only")
async def test_an_old_version_gets_32_days_and_one_of_a_disabled_key_gets_one(sim):
    async def count_days(key):
        version = await sim.operator.destroy_version(key, 1)
        return round((version.destroy_time - version.create_time) / timedelta(days=1))

    await encrypt_and_rotate(sim, "payroll")
    await encrypt_and_rotate(sim, "customer-7")
    await sim.operator.disable_key("customer-7")
    assert await count_days("payroll") == 32
    assert await count_days("customer-7") == 1


@simulated(policy="pqc_only")
async def test_a_version_stays_while_a_service_asks_a_follower_for_it(sim):
    ciphertext = await encrypt_and_rotate(sim)
    await sim.operator.destroy_version("payroll", 1, grace=GRACE)
    follower = sim.hosts[list_followers(sim)[0]]
    async with sim.connect(OPERATOR, [follower.name]) as service:
        for _ in range(4):
            await asyncio.sleep(7)
            with pytest.raises(errors.VersionDestroyed):
                await service.decrypt("payroll", ciphertext)
    assert read_state(sim) is VersionState.DESTROY_SCHEDULED
    assert await list_needed(sim) == ["keys/payroll/versions/1"] * 3, "every node has it from the ledger"

    await asyncio.sleep(12)
    assert read_state(sim) is VersionState.DESTROYED
    assert await list_needed(sim) == []


@simulated(policy="pqc_only")
async def test_no_caller_holds_back_a_disabled_key(sim):
    ciphertext = await encrypt_and_rotate(sim)
    await sim.operator.disable_key("payroll")
    await sim.operator.destroy_version("payroll", 1, grace=GRACE)
    for _ in range(4):
        with pytest.raises(errors.KeyDisabled):
            await sim.operator.decrypt("payroll", ciphertext)
        assert await list_needed(sim) == []
        await asyncio.sleep(3)
    assert read_state(sim) is VersionState.DESTROYED


@simulated(policy="pqc_only")
async def test_a_jump_of_the_clocks_erases_nothing(sim):
    await encrypt_and_rotate(sim)
    await sim.operator.destroy_version("payroll", 1, grace=GRACE)
    for host in sim.members:
        host.machine.clock_error_s = 7 * 86_400
    await asyncio.sleep(5)
    assert read_state(sim) is VersionState.DESTROY_SCHEDULED
    await asyncio.sleep(10)
    assert read_state(sim) is VersionState.DESTROYED


@simulated(policy="pqc_only", nodes=1, seal="typed passphrase")
async def test_the_time_in_which_a_cluster_waits_for_its_passphrase_does_not_count(sim):
    await encrypt_and_rotate(sim)
    await sim.operator.destroy_version("payroll", 1, grace=timedelta(minutes=10))
    [host] = sim.members
    host.kill()
    await asyncio.sleep(700)
    await sim.unseal(host.name)
    await asyncio.sleep(5)
    assert read_state(sim) is VersionState.DESTROY_SCHEDULED


@simulated(policy="pqc_only")
async def test_a_needed_version_is_still_reported_after_a_restart(sim):
    ciphertext = await encrypt_and_rotate(sim)
    await sim.operator.destroy_version("payroll", 1)
    with pytest.raises(errors.VersionDestroyed):
        await sim.operator.decrypt("payroll", ciphertext)
    await asyncio.sleep(5)
    for host in sim.members:
        await host.stop()
    for host in sim.members:
        host.start()
    await asyncio.sleep(10)
    assert await list_needed(sim) == ["keys/payroll/versions/1"] * 3
    await sim.operator.restore_version("payroll", 1)
    await asyncio.sleep(5)
    assert await list_needed(sim) == []
