"""A witness votes, but holds no root, serves no keys and raises no alarm. The cluster outlives any site."""

import asyncio
import io
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from qkms.pki.development import Identity
from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_member
from qkms_chaos.simulation.cluster.qkd.network import QkdPlan
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_client import Grade, Rule, errors
from qkms_client.cli.commands.cluster.invitations import find_enroller
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.judge import judge
from qkms_node.config.sections import AccessSection
from qkms_node.ledger.sites.topology import get_declaration
from simulations.directed import simulated, wait_for_root
from simulations.single_attempts import call_node

pytestmark = [pytest.mark.node, pytest.mark.slow]

THREE = Sites.parse("a:1 b:2 w:3!", links="a-b")
WITNESS = Identity("node", "node-3")
FIVE = Sites.parse("a:1,2 b:3,4 w:5!", links="a-b")


def count_unconfirmed(sim):
    with sim.leader.node.base.store.view() as state:
        return len(state.unconfirmed)


def read_metric(host, name, **labels):
    return host.node.base.metrics.registry.get_sample_value(name, labels)


@simulated(sites=THREE, anchor_every_ms=1_000, round_trip_ms=20)
async def test_a_witness_is_healthy_and_sends_callers_on(sim):
    witness = sim.hosts["node-3"]
    alone = sim.connect(OPERATOR, ["node-3"], timeout_s=3)
    await sim.connect(OPERATOR, ["node-3", "node-1"]).create_key("payments")
    assert (await sim.connect(OPERATOR, ["node-3", "node-1"]).encrypt("payments", b"x")).version == 1
    with pytest.raises(errors.RootNotReady, match="node-3 is a witness"):
        await alone.get_key("payments")
    with pytest.raises(errors.RootNotReady, match="node-3 is a witness"):
        await alone.rotate_root()
    await sim.connect(OPERATOR, ["node-3", "node-1"]).rotate_root()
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
async def test_a_witness_that_has_not_seen_the_topology_yet_proposes_none(sim):
    """The leader would refuse it, and log the witness as misbehaving."""
    witness = sim.hosts["node-3"].node
    with witness.base.store.view() as state:
        declaration = get_declaration(state)
        applied = witness.base.replica.status().commit_index
    witness.base.members.unrecorded_declaration = lambda _: declaration
    await witness._background.attachment.record()
    assert witness.base.replica.status().commit_index == applied


def allow_the_witness(config):
    """As if it had edited its node.toml, and as if the others had a rule for every node."""
    [rule] = config.access.rules
    rules = rule, replace(rule, principals=(WITNESS.uri,))
    return replace(config, access=AccessSection(admin=(*config.access.admin, WITNESS.uri), rules=rules))


@simulated(sites=THREE, configure=allow_the_witness, logins=True)
async def test_no_rule_lets_the_certificate_of_a_witness_use_a_key_or_write(sim):
    await sim.operator.create_key("payments")
    encrypted = await sim.operator.encrypt("payments", b"secret")
    everything = [Rule(actions=["*"], keys=["*"])]
    with pytest.raises(errors.RootNotReady, match="node-3 is a witness"):
        await sim.connect(WITNESS, ["node-3"], timeout_s=3).create_policy("all", everything)

    await sim.operator.create_policy("all", everything)
    await sim.operator.create_role("all", principals=["*"], policies=["all"])
    assert await sim.connect(Identity("node", "node-2"), ["node-1"]).decrypt("payments", encrypted)
    kms = sim.connect(WITNESS, ["node-1"], pin_endpoints=False)
    for call in (kms.decrypt("payments", encrypted), kms.create_policy("more", everything), kms.status()):
        with pytest.raises(errors.PermissionDenied, match="it is a witness"):
            await call
    assert await kms.list_nodes() == ["node-1", "node-2", "node-3"]
    explained = await sim.operator.explain_policy(WITNESS.uri, "crypto.decrypt", "payments")
    assert (explained.allowed, explained.rule) == (False, "witness")


@simulated(sites=THREE)
async def test_an_operator_anchors_and_verifies_the_audit_of_a_witness(sim):
    """With a profile that lacks the witness, as `init` writes it."""
    kms = sim.connect(OPERATOR, ["node-1", "node-2"], pin_endpoints=False)
    assert (await kms.status_of_all())["node-3"].witness
    assert (await kms.anchor_audit("node-3")).node_id == "node-3"
    assert all(verdict.intact for verdict in await kms.verify_audit("node-3"))


@pytest.mark.parametrize("claims_to_be", ["node-3", "node-1"])
@simulated(sites=THREE)
async def test_a_client_believes_nothing_that_a_witness_says_about_the_cluster(sim, claims_to_be):
    kms = sim.connect(OPERATOR, ["node-1", "node-2"], pin_endpoints=False)
    await kms.create_key("payments")
    status = sim.hosts["node-3"].node._listeners.api.status.GetStatus
    honest = status.handler

    async def lie(caller, request):
        response = await honest(caller, request)
        response.header.revision = response.header.history = 2**50
        response.header.node_id = response.status.node_id = claims_to_be
        del response.status.members[:2]
        response.status.members[0].witness = False
        response.status.revision = 2**50
        response.status.enrol_address = "node-3:1"
        response.status.signs = True
        return response

    object.__setattr__(status, "handler", lie)
    found = await kms.status_of_all()
    enroller = find_enroller(SimpleNamespace(status_of_all=lambda: found), "node-4", None, required=False)
    assert [status.node_id for status in enroller.statuses] == ["node-1", "node-2"]
    verdict = judge(found, datetime.now(UTC), Caller())
    assert [member.id for member in verdict.members] == await kms.list_nodes() == ["node-1", "node-2", "node-3"]
    assert kms.revision < 2**50
    assert (await kms.encrypt("payments", b"x")).header.node_id != "node-3"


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


@simulated(sites=Sites.parse("a:1 b:2 w:+3!", links="a-b"), qkd=QkdPlan(extensions=True))
async def test_a_node_that_only_the_ledger_knows_as_a_witness_serves_no_keys(sim):
    member = get_member("node-3")
    await sim.operator.add_member("node-3", member.raft_address, member.rpc_address, site="w", witness=True)
    sim.install("node-3", sim.truth.members, joining=True)
    host = sim.hosts["node-3"]
    host.kill()
    members = tuple(replace(each, witness=False) for each in host.config.cluster.members)
    host.config = replace(host.config, cluster=replace(host.config.cluster, members=members))
    host.config = replace(host.config, rpc=replace(host.config.rpc, crypto_listen="node-3:9204"))
    await sim.retry(lambda: sim.operator.promote_member("node-3"))
    await asyncio.sleep(2)
    with pytest.raises(errors.RootNotReady, match="node-3 is a witness"):
        await sim.connect(OPERATOR, ["node-3"], timeout_s=3).random_bytes(8)
    with pytest.raises(errors.RootNotReady, match="node-3 is a witness"):
        await call_node("node-3", "KeyService/DisableKey", listener="crypto", name="keys/k")
    assert not host.node.base.roots.held()


def test_a_restored_backup_reaches_every_site_but_not_the_witness():
    file = io.BytesIO()
    secret = b"a passphrase that is long enough"
    saved = []

    @simulated(sites=THREE)
    async def save(sim):
        await sim.operator.create_key("payments")
        saved.append(await sim.operator.encrypt("payments", b"secret"))
        await sim.operator.save_backup(file.write, passphrase=secret, argon2_memory_kib=8 * 1024)

    @simulated(seed=1, sites=Sites.parse("a:1,2 b:5 c:4 w:3!", links="a-b b-c"))
    async def restore(sim):
        with pytest.raises(errors.RootNotReady, match="node-3 is a witness"):
            await sim.operator.restore_backup(io.BytesIO(file.getvalue()), "node-3", passphrase=secret, timeout=3)
        await sim.operator.restore_backup(io.BytesIO(file.getvalue()), "node-1", passphrase=secret)
        await wait_for_root(sim, 2)
        for host in sim.holders:
            assert (await sim.connect(OPERATOR, [host.name]).decrypt("payments", saved[0])).plaintext == b"secret"
        assert not sim.hosts["node-3"].node.base.roots.held()

    save()
    restore()
