"""Keys that move in from Vault, in a cluster of several nodes."""

import asyncio
from base64 import b64decode

from directed import list_followers, simulated, wait_for_root
from outages import killed, wait_for_rest
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from single_attempts import call_node
from vault_backups import encrypt, make_backup


async def read_wrapping_keys(sim):
    calls = (call_node(node, "KeyService/GetWrappingKey", OPERATOR, name="keys/orders") for node in sim.hosts)
    return {response.public_key for response in await asyncio.gather(*calls)}


@simulated(policy="pqc_only")
async def test_every_node_has_the_same_wrapping_key_in_every_root_epoch(sim):
    [first] = await read_wrapping_keys(sim)  # each node tries to create it
    await sim.operator.rotate_root()
    await wait_for_root(sim, 2)
    assert await sim.wait_until(lambda: {each.epoch for each in sim.truth.latest.versions.values()} == {2})
    assert await read_wrapping_keys(sim) == {first}


@simulated(policy="pqc_only")
async def test_every_voter_confirms_every_version_and_decrypts(sim):
    absent = list_followers(sim)[0]
    with killed(sim, absent):
        await sim.operator.import_vault_backup("orders", make_backup(latest=30, first=20))
    await wait_for_rest(sim)
    await asyncio.sleep(5)
    versions = await sim.operator.list_versions("orders")
    assert [set(each.staging.confirmed) for each in versions] == [set(sim.hosts)] * 11
    request = {"name": "keys/orders", "version": 20, "ciphertext": b64decode(encrypt(20, b"old").split(":")[2])}
    assert (await call_node(absent, "CryptoService/Decrypt", OPERATOR, **request)).plaintext == b"old"
