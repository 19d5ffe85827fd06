"""A change of members begins only if it can finish, and a stolen node can be locked out even if it cannot."""

import asyncio
import io
from functools import partial
from uuid import uuid4

import pytest

from qkms.pki.development import Identity
from qkms_chaos.simulation.cluster.configuration import OPERATOR, PASSPHRASE, get_member
from qkms_chaos.simulation.cluster.episodes.witnesses import trust_witness
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import CertificateSelector, errors
from simulations.directed import simulated, wait_for_root
from simulations.joining import add_learner, remove
from simulations.proposals import read_status

pytestmark = [pytest.mark.node, pytest.mark.slow]

WITNESS = Sites.parse("a:1 b:2 w:3!", "a-b")
cluster = partial(simulated, policy="pqc_only", heartbeat_ms=200)


async def encrypt(sim):
    """Returns a function that decrypts the ciphertext."""
    await sim.operator.create_key("payments")
    return partial(sim.operator.decrypt, "payments", await sim.operator.encrypt("payments", b"secret"))


async def rebuild(sim, name):
    sim.hosts[name].replace_disk()
    sim.install(name, sim.truth.members, joining=True)
    assert await sim.wait_until(lambda: sim.hosts[name].node and not sim.hosts[name].is_newcomer)


@pytest.mark.parametrize("is_sealed", [False, True])
@cluster(sites=WITNESS, seal="typed passphrase")
async def test_the_last_copy_of_the_root_stays_beside_a_rebuilt_node_that_is_sealed(sim, is_sealed):
    decrypt = await encrypt(sim)
    await rebuild(sim, "node-2")
    await asyncio.sleep(1)
    assert [member.id for member in await sim.operator.list_members() if member.holds_root] == ["node-1"]
    if is_sealed:
        await sim.operator.seal("node-1")
    with pytest.raises(errors.NotCommitted, match="when node-2 is unsealed and holds the root"):
        await sim.operator.remove_member("node-1", timeout=2)
    await sim.unseal("node-1")
    await sim.unseal("node-2")
    await remove(sim, "node-1")
    await sim.hosts["node-1"].stop()
    assert (await decrypt()).plaintext == b"secret"


@cluster(sites=WITNESS)
async def test_an_id_returns_only_after_it_has_left_raft(sim):
    member = get_member("node-2")
    add = partial(sim.operator.add_member, member.id, member.raft_address, member.rpc_address, site="b")
    with sim.hosts["node-3"].keep_down():
        await sim.hosts["node-3"].stop()
        await sim.operator.remove_member("node-2")
        with pytest.raises(errors.NotCommitted, match="only when its removal has finished"):
            await add(timeout=3)
        await sim.operator.create_key("payments")
    await add()


@cluster(nodes=1, spares=1)
async def test_a_script_promotes_a_successor_and_removes_the_only_voter_at_once(sim):
    await add_learner(sim, "node-2")
    await sim.operator.promote_member("node-2")
    await remove(sim, "node-1")


@cluster(sites=WITNESS)
async def test_a_repeated_removal_is_replayed_although_a_new_one_would_wait(sim):
    first = partial(sim.operator.remove_member, "node-2", request_id=uuid4())
    await first()
    await wait_for_root(sim, 2)
    sim.hosts["node-2"].config = None
    sim.hosts["node-2"].replace_disk()
    await add_learner(sim, "node-2", site="b")
    await sim.operator.promote_member("node-2")
    await asyncio.sleep(2)
    with sim.hosts["node-1"].keep_down():
        await sim.hosts["node-1"].stop()
        assert (await first()).replayed


@cluster(seal="typed passphrase", round_trip_ms=20)
async def test_two_simultaneous_removals_do_not_rely_on_each_other(sim):
    decrypt = await encrypt(sim)
    await rebuild(sim, "node-3")
    removals = (sim.operator.remove_member(name, timeout=2) for name in ("node-1", "node-2"))
    results = await asyncio.gather(*removals, return_exceptions=True)
    assert sum(isinstance(result, errors.QkmsError) for result in results) == 1
    assert len(sim.truth.members) == 2
    assert (await decrypt()).plaintext == b"secret"


@cluster()
async def test_a_stolen_voter_is_removed_and_locked_out_while_another_of_three_is_down(sim):
    with sim.hosts["node-3"].keep_down():
        await sim.hosts["node-3"].stop()
        await sim.operator.remove_member("node-2")
        assert list(sim.truth.members) == ["node-1", "node-3"]
        stolen = CertificateSelector(principal=Identity("node", "node-2").uri)
        await sim.operator.revoke_certificates(stolen, force=True)
        assert await sim.wait_until(lambda: not read_status(sim.hosts["node-1"]).connected, 2)
    assert await sim.wait_until(lambda: not read_status(sim.hosts["node-1"]).configuration.has("node-2"), 20)


@cluster(sites=WITNESS)
async def test_a_revocation_locks_out_a_stolen_node_that_cannot_be_removed_yet(sim):
    decrypt = await encrypt(sim)
    with sim.hosts["node-2"].keep_down():
        await sim.hosts["node-2"].stop()
        with pytest.raises(errors.NotCommitted, match="when node-2 runs and votes"):
            await sim.operator.remove_member("node-1", timeout=3)
        await sim.operator.revoke_certificates(
            CertificateSelector(principal=Identity("node", "node-1").uri), force=True
        )
        assert await sim.wait_until(lambda: not read_status(sim.hosts["node-3"]).connected, 2)
    with sim.isolate("node-1", but=["node-3"]):  # the firewall of the node that has missed the revocation
        survivor = sim.hosts["node-2"]
        assert await sim.wait_until(lambda: survivor.node and read_status(survivor).witness_ahead, 20)
        await trust_witness(sim, "node-2")
        await remove(sim, "node-1")
    assert (await decrypt()).plaintext == b"secret"


@pytest.mark.xfail(strict=True, raises=errors.RootNotReady, reason="a witness takes no revocation from a client")
@cluster(sites=WITNESS)
async def test_a_witness_locks_out_a_stolen_node_without_its_help(sim):
    stolen = CertificateSelector(principal=Identity("node", "node-1").uri)
    with sim.hosts["node-2"].keep_down():
        await sim.hosts["node-2"].stop()
        async with sim.connect(OPERATOR, ["node-3"]) as operator:
            await operator.revoke_certificates(stolen, force=True, timeout=3)
        assert await sim.wait_until(lambda: not read_status(sim.hosts["node-3"]).connected, 2)


@cluster(sites=WITNESS)
async def test_a_backup_saves_the_keys_if_the_heir_fails_during_the_removal(sim):
    decrypt = await encrypt(sim)
    old = sim.leader
    heir = next(host for host in sim.holders if host is not old)
    heir.config = None
    heir.lose_power()
    await sim.operator.remove_member(old.name)
    await asyncio.sleep(5)
    backup = io.BytesIO()
    async with sim.connect(OPERATOR, pin_endpoints=False) as operator:
        await operator.save_backup(backup.write, passphrase=PASSPHRASE, argon2_memory_kib=8192, node=old.name)
    for host in sim.hosts.values():
        host.replace_disk()
    sim.truth.lose_cluster()
    sim.install_initial()
    await wait_for_root(sim)
    async with sim.connect(OPERATOR) as operator:
        await operator.restore_backup(io.BytesIO(backup.getvalue()), "node-1", passphrase=PASSPHRASE)
    assert (await decrypt()).plaintext == b"secret"


@cluster(sites=WITNESS)
async def test_a_frozen_voter_is_no_heir(sim):
    leader = sim.leader
    [frozen] = {"node-1", "node-2"} - {leader.name}
    kms = sim.connect(OPERATOR, [leader.name])
    read_status = leader.node.base.replica.status
    sim.hosts[frozen].process.paused = True
    assert await sim.wait_until(lambda: frozen in read_status().silent & read_status().connected)
    with pytest.raises(errors.NotCommitted, match=f"when {frozen} runs and votes"):
        await kms.remove_member(leader.name, timeout=1)
    sim.hosts[frozen].process.resume()
