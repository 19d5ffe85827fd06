"""A witness votes, but holds no root, serves no keys and raises no alarm. The cluster outlives any site."""

import asyncio
import io

import pytest
from msgspec.structs import replace

from directed import simulated, wait_for_root
from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_member
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import Grade, errors

pytestmark = [pytest.mark.node, pytest.mark.slow]

THREE = Sites.parse("a:1 b:2 w:3!", links="a-b")
FIVE = Sites.parse("a:1,2 b:3,4 w:5!", links="a-b")


def count_unconfirmed(sim):
    with sim.leader.node.base.store.view() as state:
        return len(state.unconfirmed)


def read_metric(host, name, **labels):
    return host.node.base.metrics.registry.get_sample_value(name, labels)


@simulated(sites=THREE, anchor_every_ms=1_000, round_trip_ms=20)
async def test_a_witness_is_healthy_and_sends_callers_on(sim):
    witness, alone = sim.hosts["node-3"], sim.connect(OPERATOR, ["node-3"], timeout_s=3)
    await sim.connect(OPERATOR, ["node-3", "node-1"]).create_key("payments")
    assert (await sim.connect(OPERATOR, ["node-3", "node-1"]).encrypt("payments", b"x")).version == 1
    with pytest.raises(errors.RootNotReady, match="node-3 is a witness"):
        await alone.get_key("payments")
    await alone.rotate_root()
    await wait_for_root(sim, 2)
    await asyncio.sleep(5)

    status = await alone.status()
    assert (status.warnings, status.seeding, status.audit, status.open_epochs) == ((), "", "", ())
    with witness.node.base.store.view() as state:
        assert "node-3" in {anchor.node_id for anchor in state.anchors.values()}
    assert [check for check, ok in witness.node.base.metrics.health.items() if not ok] == ["read", "write"]
    xks = sim.hosts["node-1"].node._listeners.api.xks
    assert xks.health.handler(None, None) == {"node-1": "ACTIVE", "node-2": "ACTIVE"}
    assert not witness.node._listeners.api.xks.is_serving()
    assert [read_metric(host, "qkms_witness") for host in sim.members] == [0, 0, 1]
    assert read_metric(witness, "qkms_site", site="w") == 1
    assert read_metric(witness, "qkms_root_policy", policy="require_qkd") == 1
    assert read_metric(witness, "qkms_root_below_policy", policy="require_qkd") == 0
    assert read_metric(witness, "qkms_raft_peer_round_trip_seconds", peer="node-1") >= 0.02


@simulated(sites=THREE)
async def test_a_version_is_checked_by_both_sites_and_waits_for_no_witness(sim):
    await sim.operator.create_key("payments")
    await sim.operator.stage_version("payments")
    version = await sim.operator.validate_version("payments", 2)
    assert (set(version.staging.voters), set(version.staging.confirmed)) == ({"node-1", "node-2"},) * 2
    assert not count_unconfirmed(sim)


@pytest.mark.parametrize(("plan", "lost"), [({"sites": THREE}, site) for site in "abw"] + [({"sites": FIVE}, "a")])
@simulated(max_staleness_ms=2_000)
async def test_keys_work_after_the_loss_of_any_site(sim, plan, lost):
    kms = sim.operator
    await kms.create_key("old")
    encrypted = await kms.encrypt("old", b"secret")
    async with sim.lose_site(lost):
        await asyncio.sleep(8)
        assert sim.leader in sim.holders
        assert (await kms.decrypt("old", encrypted)).plaintext == b"secret"
        await kms.create_key("new", required_grade=Grade.QKD_PQC)
        await kms.rotate_key("new")
        await kms.stage_version("old")
        assert (await kms.validate_version("old", 2)).staging.confirmed
        await asyncio.sleep(3)
        await kms.activate_version("old", 2)
        assert (await kms.encrypt("old", b"x")).version == 2
    assert await sim.wait_until(lambda: not count_unconfirmed(sim)), "the site checks the version later"


@simulated(sites=Sites.parse("a:1 b:2 w:+3!", links="a-b"))
async def test_a_node_that_only_the_ledger_knows_as_a_witness_serves_no_keys(sim):
    member = get_member("node-3")
    await sim.operator.add_member("node-3", member.raft_address, member.rpc_address, site="w", witness=True)
    sim.install("node-3", sim.truth.members, joining=True)
    host = sim.hosts["node-3"]
    host.kill()
    members = tuple(replace(each, witness=False) for each in host.config.cluster.members)
    host.config = replace(host.config, cluster=replace(host.config.cluster, members=members))
    await sim.retry(lambda: sim.operator.promote_member("node-3"))
    await asyncio.sleep(2)
    with pytest.raises(errors.RootNotReady, match="node-3 is a witness"):
        await sim.connect(OPERATOR, ["node-3"], timeout_s=3).random_bytes(8)
    assert not host.node.base.roots.held()


def test_a_restored_backup_reaches_every_site_but_not_the_witness():
    file, secret, saved = io.BytesIO(), b"a passphrase that is long enough", []

    @simulated(sites=THREE)
    async def save(sim):
        await sim.operator.create_key("payments")
        saved.append(await sim.operator.encrypt("payments", b"secret"))
        await sim.operator.save_backup(file.write, passphrase=secret, argon2_memory_kib=8 * 1024)

    @simulated(seed=1, sites=Sites.parse("a:1,2 b:3 c:4 w:5!", links="a-b b-c"))
    async def restore(sim):
        with pytest.raises(errors.RootNotReady, match="node-5 is a witness"):
            await sim.operator.restore_backup(io.BytesIO(file.getvalue()), "node-5", passphrase=secret, timeout=3)
        await sim.operator.restore_backup(io.BytesIO(file.getvalue()), "node-1", passphrase=secret)
        await wait_for_root(sim, 2)
        for host in sim.holders:
            assert (await sim.connect(OPERATOR, [host.name]).decrypt("payments", saved[0])).plaintext == b"secret"
        assert not sim.hosts["node-5"].node.base.roots.held()

    save()
    restore()
