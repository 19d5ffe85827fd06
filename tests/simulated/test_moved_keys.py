"""Keys that move in from Vault, in a cluster of several nodes."""

import asyncio
from base64 import b64decode
from itertools import product

import pytest

from protocols.vault_backups import encrypt, make_backup
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_node.service.keys.key_imports import MAX_VERSIONS
from simulations.directed import list_followers, simulated, wait_for_root
from simulations.outages import killed, wait_for_rest
from simulations.single_attempts import call_node

pytestmark = [pytest.mark.node, pytest.mark.slow]


async def read_wrapping_keys(sim, nodes=None):
    nodes = sorted(nodes or sim.hosts)
    calls = (call_node(node, "KeyService/GetWrappingKey", OPERATOR, name="keys/orders") for node in nodes)
    return {response.public_key for response in await asyncio.gather(*calls)}


@simulated(policy="pqc_only")
async def test_every_node_has_the_same_wrapping_key_in_every_root_epoch(sim):
    [first] = await read_wrapping_keys(sim)  # each node tries to create it
    await sim.operator.rotate_root()
    await wait_for_root(sim, 2)
    assert await sim.wait_until(lambda: {each.epoch for each in sim.truth.latest.versions.values()} == {2})
    assert await read_wrapping_keys(sim) == {first}


@simulated(policy="pqc_only")
async def test_every_voter_confirms_the_last_version_and_decrypts_all(sim):
    absent = list_followers(sim)[0]
    with killed(sim, absent):
        await sim.operator.import_vault_backup("orders", make_backup(latest=30, first=20))
    await wait_for_rest(sim)
    await asyncio.sleep(5)
    versions = await sim.operator.list_versions("orders")
    assert [set(each.staging.confirmed) for each in versions] == [set()] * 10 + [set(sim.hosts)]
    for node, number in product(sim.hosts, range(20, 31)):
        ciphertext = b64decode(encrypt(number, b"old").split(":")[2])
        request = {"name": "keys/orders", "version": number, "ciphertext": ciphertext}
        assert (await call_node(node, "CryptoService/Decrypt", OPERATOR, **request)).plaintext == b"old"


@simulated(policy="pqc_only")
async def test_largest_import_is_one_entry_that_every_node_takes_and_rewraps(sim):
    await read_wrapping_keys(sim)
    before = sim.truth.latest.revision
    await sim.operator.import_vault_backup("orders", make_backup(MAX_VERSIONS))
    await asyncio.sleep(5)
    assert sim.truth.latest.revision - before < 20
    await sim.operator.rotate_root()
    await wait_for_root(sim, 2)
    assert await sim.wait_until(lambda: {each.epoch for each in sim.truth.latest.versions.values()} == {2})
    request = {"name": "keys/orders", "version": 7, "ciphertext": b64decode(encrypt(7, b"old").split(":")[2])}
    for node in sim.hosts:
        assert (await call_node(node, "CryptoService/Decrypt", OPERATOR, **request)).plaintext == b"old"


@simulated(policy="pqc_only")
async def test_removed_member_does_not_know_the_wrapping_key(sim):
    [known] = await read_wrapping_keys(sim)
    removed = list_followers(sim)[0]
    await sim.operator.remove_member(removed)
    await wait_for_root(sim, 2)
    others = set(sim.hosts) - {removed}
    [new] = await read_wrapping_keys(sim, others)
    assert new != known
    await sim.operator.import_vault_backup("orders", make_backup())
    assert await read_wrapping_keys(sim, others) == {new}
