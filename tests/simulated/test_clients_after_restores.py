"""Clients find a node that serves, after restores and after a restart of their own."""

import asyncio
import io

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR, PASSPHRASE
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import errors
from simulations.directed import simulated, wait_for_root

pytestmark = [pytest.mark.node, pytest.mark.slow]

NODES = ("node-1", "node-2", "node-3")


async def back_up(sim):
    await sim.operator.create_key("data")
    file = io.BytesIO()
    await sim.operator.save_backup(file.write, passphrase=PASSPHRASE, argon2_memory_kib=8 * 1024)
    return file.getvalue()


async def lose_and_restore(sim, backup, empty_s):
    for host in sim.hosts.values():
        host.config = None
        host.lose_power()
        host.replace_disk()
    sim.truth.lose_cluster()
    sim.install_initial(await_restore=True)
    await asyncio.sleep(empty_s)
    await sim.connect(OPERATOR).restore_backup(io.BytesIO(backup), "node-1", passphrase=PASSPHRASE)
    await wait_for_root(sim)


async def find_server(client, timeout_s=None):
    return (await client.encrypt("data", b"", timeout=timeout_s)).header.node_id


@simulated(policy="pqc_only")
async def test_a_client_leaves_its_sealed_node_after_two_restores(sim):
    backup = await back_up(sim)
    client = sim.connect(OPERATOR, NODES, pin_endpoints=False)
    await find_server(client)
    for empty_s in (5, 40):
        await lose_and_restore(sim, backup, empty_s)
        node = await find_server(client)
    await sim.operator.seal(node)
    assert await find_server(client, timeout_s=0.5) != node


@simulated(policy="pqc_only")
async def test_a_restarted_program_saves_a_backup_at_a_remembered_member(sim, tmp_path):
    def connect():
        return sim.connect(OPERATOR, NODES[:1], pin_endpoints=False, members_file=tmp_path / "members")

    async with connect() as earlier:
        await earlier.list_nodes()
    with sim.hosts["node-1"].keep_down():
        sim.hosts["node-1"].kill()
        await asyncio.sleep(5)
        await connect().save_backup(io.BytesIO().write, passphrase=PASSPHRASE, argon2_memory_kib=8 * 1024)


@pytest.mark.parametrize("is_listed", [True, False], ids=["listed", "learned"])
@simulated(policy="pqc_only")
async def test_a_client_returns_to_nodes_that_it_has_given_up_when_its_own_is_sealed(sim, is_listed):
    """They were outside the history, or out of reach, for so long that their next measurement is minutes away."""
    backup = await back_up(sim)
    await lose_and_restore(sim, backup, 5)

    async def serve():
        client = sim.connect(OPERATOR, NODES if is_listed else NODES[:1], pin_endpoints=False)
        assert await find_server(client) == "node-1"
        await asyncio.sleep(5)
        for node in NODES[1:]:
            client._shared.nodes[node].measurement.due_at += 300
            client._shared.directory.record_outdated(node)
        await sim.operator.seal("node-1")
        assert await find_server(client, timeout_s=4) != "node-1"

    await sim.start_client_process("service").spawn(serve())


@pytest.mark.parametrize("plan", [{"policy": "pqc_only"}, {"sites": Sites.parse("a:1 b:2 w:3!", "a-b")}])
@simulated()
async def test_versions_of_a_second_restore_are_lost_after_a_third_from_the_first_backup(sim, plan):
    first = await back_up(sim)
    await lose_and_restore(sim, first, 5)
    second = io.BytesIO()
    await sim.connect(OPERATOR).save_backup(second.write, passphrase=PASSPHRASE, argon2_memory_kib=8 * 1024)
    await lose_and_restore(sim, second.getvalue(), 5)
    kms = sim.connect(OPERATOR)
    await kms.rotate_key("data")
    encrypted = await kms.encrypt("data", b"secret")
    await lose_and_restore(sim, first, 5)
    with pytest.raises(errors.VersionLost):
        await sim.connect(OPERATOR).decrypt("data", encrypted)
