"""Every CA that a node has held ends with its removal or with a restore, as the simulation's model demands."""

import asyncio
import io

import pytest

from qkms_chaos.simulation.cluster.checks.removed_cas import REFUSED, RemovedCas
from qkms_chaos.simulation.cluster.configuration import OPERATOR, PASSPHRASE, write_ca
from qkms_chaos.simulation.cluster.pki import create_intermediate
from simulations.directed import list_followers, simulated

pytestmark = pytest.mark.node


async def replace_ca(sim, name):
    sim.authorities.append(authority := create_intermediate(name))
    write_ca(name, authority)
    await asyncio.sleep(3)


@simulated(logins=True, ready=False)
async def test_a_removal_ends_a_replaced_ca_too(sim):
    model = RemovedCas(sim)
    await sim.retry(lambda: sim.operator.create_key("payments"))
    name = list_followers(sim)[0]
    await replace_ca(sim, name)
    await sim.retry(lambda: sim.operator.remove_member(name))
    await asyncio.sleep(5)
    await model.attack()
    assert sim.runtime.reached[REFUSED] == 2 * len(sim.holders)


@simulated(logins=True, ready=False)
async def test_a_restore_ends_a_ca_that_is_newer_than_its_backup(sim):
    model = RemovedCas(sim)
    await sim.retry(lambda: sim.operator.create_key("payments"))
    file = io.BytesIO()
    await sim.operator.save_backup(file.write, passphrase=PASSPHRASE, argon2_memory_kib=8 * 1024)
    name = list_followers(sim)[0]
    await replace_ca(sim, name)
    for host in sim.members:
        host.config = None
        host.lose_power()
        host.replace_disk()
    sim.truth.lose_cluster()
    sim.install_initial(await_restore=True)
    async with sim.connect(OPERATOR) as operator:
        await sim.retry(lambda: operator.restore_backup(io.BytesIO(file.getvalue()), name, passphrase=PASSPHRASE))
    await asyncio.sleep(5)
    await model.attack()
    assert sim.runtime.reached[REFUSED] == (len(sim.members) + 1) * len(sim.holders)
