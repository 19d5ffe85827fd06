"""Keys that Vault's API deletes and creates again, in a cluster of several nodes."""

import asyncio
import uuid

import pytest

from qkms.v1 import key_pb2 as pb
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_client import errors
from qkms_node.api.caller import Caller
from qkms_node.api.handlers.transit_keys import KeyRequest, NewKey, TransitRecord
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.outages import killed, wait_for_rest
from simulations.single_attempts import call_node

pytestmark = [pytest.mark.node, pytest.mark.slow]

NAME = "keys/orders"


async def change(sim, method, request):
    """Calls the leader as its Vault listener does."""
    host = sim.leader
    api = host.node._listeners.api
    caller = Caller("vault", OPERATOR.uri)
    await host.process.spawn(api.pipeline.call(caller, getattr(api.transit_keys, method), request))


async def create(sim):
    """Returns a ciphertext of the new key."""
    general = pb.CreateKeyRequest(request_id=str(uuid.uuid4()), key_id="orders", algorithm=pb.AES_256_GCM)
    await change(sim, "create", NewKey("orders", general.request_id, general, TransitRecord()))
    return await encrypt(sim.leader.name)


async def encrypt(node):
    return (await call_node(node, "CryptoService/Encrypt", name=NAME, plaintext=b"secret")).ciphertext


async def decrypt(node, ciphertext):
    return (await call_node(node, "CryptoService/Decrypt", name=NAME, ciphertext=ciphertext)).plaintext


@simulated(policy="pqc_only", snapshot_after_entries=1, eager_snapshots=True)
async def test_a_node_that_missed_a_deletion_and_a_new_root_serves_the_recovered_key(sim):
    absent = list_followers(sim)[0]
    old = await create(sim)
    with killed(sim, absent):
        await change(sim, "discard", KeyRequest(NAME))
        [kept] = sim.truth.latest.keys.values()
        new = await create(sim)
        await sim.operator.rotate_root()
        assert await sim.wait_until(lambda: {each.epoch for each in sim.truth.latest.versions.values()} == {2})
    await wait_for_root(sim, 2)
    assert await decrypt(absent, new) == b"secret"
    await change(sim, "discard", KeyRequest(NAME))
    await change(sim, "recover", KeyRequest(NAME, kept.delete_ms))
    await wait_for_rest(sim)
    for node in sim.hosts:
        assert await decrypt(node, old) == b"secret"
        with pytest.raises(errors.CiphertextRejected):
            await decrypt(node, new)


@simulated(policy="pqc_only")
async def test_a_node_that_is_cut_off_uses_a_deleted_key_only_within_its_staleness_bound(sim):
    stale = list_followers(sim)[0]
    await create(sim)
    await wait_for_rest(sim)
    with sim.block(pair for other in sim.hosts for pair in ((stale, other), (other, stale))):
        await change(sim, "discard", KeyRequest(NAME))
        await create(sim)
        late = await encrypt(stale)
        await asyncio.sleep(sim.truth.latest.keys["orders"].max_staleness_ms / 1000)
        with pytest.raises(errors.TooStale):
            await encrypt(stale)
    await wait_for_rest(sim)
    assert await decrypt(sim.leader.name, await encrypt(stale)) == b"secret"
    with pytest.raises(errors.CiphertextRejected):
        await decrypt(stale, late)
