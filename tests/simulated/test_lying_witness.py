"""No plaintext, token, share or root reaches a witness, whatever it puts into its responses, errors and hints."""

import asyncio
import io
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from qkms_chaos.simulation.cluster.configuration import OPERATOR, get_enrol_address, get_member
from qkms_chaos.simulation.cluster.forgery import Forger
from qkms_chaos.simulation.cluster.sites import Sites
from qkms_chaos.simulation.cluster.workload.pod import LIFETIME_S, Platform
from qkms_client import QkmsError, errors
from qkms_client.cli.commands.cluster import invitations
from qkms_client.flows.cluster.census import take_census
from qkms_client.transport.members.member_file import list_remembered
from simulations.directed import simulated, wait_for_root
from simulations.lying_witness import HUGE, LyingWitness

pytestmark = [pytest.mark.node, pytest.mark.slow]

SITES = Sites.parse("a:1 b:2,+4 w:3!", links="a-b")
SETTINGS = {"sites": SITES, "policy": "pqc_only", "heartbeat_ms": 200}
WITNESS = "node-3"
HOLDERS = ["node-1", "node-2"]
BACKUP = {"passphrase": b"a passphrase that is long enough", "argon2_memory_kib": 8 * 1024}


async def corrupt(sim, claims_to_be="node-1", error=""):
    liar = LyingWitness(sim, WITNESS, claims_to_be=claims_to_be, error=error)
    await liar.ready
    return liar


def connect(sim, nodes=HOLDERS, **settings):
    return sim.connect(OPERATOR, nodes, pin_endpoints=False, timeout_s=2, **settings)


async def attempt(*calls):
    for call in calls:
        with suppress(QkmsError):
            await call


async def question_the_witness(kms):
    await kms.status_of_all()
    questions = kms.status, kms.list_members, kms.list_links, kms.audit_heads, kms.anchor_audit, kms.verify_audit
    await attempt(*(question(WITNESS) for question in questions))


async def send_secrets(kms):
    await attempt(
        kms.encrypt("payments", b"secret"),
        kms.leased_key("payments").encrypt(b"secret"),
        kms.save_backup(io.BytesIO().write, **BACKUP),
        kms.init_recovery(3, 2, timeout=2),
    )


async def lose_both_sites(sim, stack):
    for site in "ab":
        await stack.enter_async_context(sim.lose_site(site))


@pytest.mark.parametrize(
    "lie",
    [{"claims_to_be": name} for name in ("node-1", WITNESS, "nobody", "")]
    + [{"error": code} for code in ("NO_QUORUM", "PERMISSION_DENIED")],
    ids=str,
)
@simulated(**SETTINGS)
async def test_no_lie_draws_a_secret_even_if_only_the_witness_responds(sim, tmp_path, lie):
    await sim.operator.create_key("payments")
    liar = await corrupt(sim, **lie)
    file = tmp_path / "members"
    async with connect(sim, members_file=file) as earlier:
        await question_the_witness(earlier)
    clients = [connect(sim, members_file=file), connect(sim, site="a"), connect(sim, [*HOLDERS, WITNESS])]
    for kms in clients:
        await kms.list_nodes()
        await question_the_witness(kms)
        assert (await kms.encrypt("payments", b"secret")).version == 1
    async with AsyncExitStack() as stack:
        await lose_both_sites(sim, stack)
        for kms in (*clients, connect(sim, members_file=file)):
            await question_the_witness(kms)
            await send_secrets(kms)
            assert await kms.list_nodes() == [*HOLDERS, WITNESS]
            assert max(kms.revision, kms.history) < HUGE
    assert liar.calls
    assert not liar.secrets


@simulated(**SETTINGS)
async def test_naming_the_witness_sends_it_no_root_share_or_backup_key(sim):
    kms = connect(sim)
    shares = (await kms.init_recovery(3, 2)).texts
    await kms.save_backup((backup := io.BytesIO()).write, **BACKUP)
    liar = await corrupt(sim)
    for call in (
        lambda kms: kms.open_recovery(WITNESS, shares),
        lambda kms: kms.init_recovery(3, 2, node=WITNESS),
        lambda kms: kms.save_backup(io.BytesIO().write, node=WITNESS, **BACKUP),
        lambda kms: kms.restore_backup(io.BytesIO(backup.getvalue()), WITNESS, passphrase=BACKUP["passphrase"]),
    ):
        with pytest.raises(QkmsError, match="node-3 is a witness"):
            await call(connect(sim))
    assert not liar.calls


@simulated(**SETTINGS)
async def test_a_response_that_is_held_back_until_the_witness_is_removed_is_not_believed(sim):
    kms = connect(sim, attempt_timeout_s=20)
    await kms.list_nodes()
    liar = await corrupt(sim)
    liar.may_respond.clear()
    late = asyncio.ensure_future(kms.status(WITNESS, timeout=20))
    await kms.remove_member(WITNESS)
    await asyncio.sleep(0.3)
    assert await kms.list_nodes() == HOLDERS
    liar.may_respond.set()
    with pytest.raises(errors.Unavailable):
        await late
    assert await kms.list_nodes() == HOLDERS


@simulated(**SETTINGS, logins=True)
async def test_a_pod_that_reaches_only_the_witness_keeps_its_token(sim):
    platform = Platform(sim)
    await platform.register()
    liar = await corrupt(sim)
    pod = platform.connect("node-1", timeout_s=2)
    assert WITNESS in await pod.list_nodes()
    directory = pod._shared.directory
    assert directory.members[WITNESS].enrol_address == "", "this keeps released clients away"
    async with AsyncExitStack() as stack:
        await lose_both_sites(sim, stack)
        directory.members[WITNESS] = replace(directory.members[WITNESS], enrol_address=get_enrol_address(WITNESS))
        await asyncio.sleep(LIFETIME_S)
        with pytest.raises(errors.Unavailable):
            await pod.random_bytes(8)
    assert not liar.secrets


@simulated(**SETTINGS, logins=True)
async def test_a_joining_node_is_sent_elsewhere_and_passes_no_root_to_the_witness(sim, monkeypatch):
    """The invariant `witness-holds-nothing` fails this test if any node wraps a root for the witness."""
    monkeypatch.setattr(invitations, "_fetch_ca_fingerprint", lambda *_: "")  # it would open a real socket
    liar = await corrupt(sim)
    kms = connect(sim)
    found = await kms.status_of_all()
    asked = SimpleNamespace(status_of_all=lambda: found, profile=kms.profile)
    assert invitations.find_enroller(asked, "node-4", None, required=True).server == get_enrol_address("node-1")

    member = get_member("node-4")
    await kms.add_member("node-4", member.raft_address, member.rpc_address, site="b")
    forger = Forger(sim, WITNESS, sim.runtime.make_rng("forger"))
    with sim.block(pair for node in HOLDERS for pair in ((node, "node-4"), ("node-4", node))):
        sim.install("node-4", sim.truth.members, joining=True)
        for kind in [*forger.kinds] * 2:
            await asyncio.sleep(0.5)
            forger.send("node-4", kind)
    assert sim.runtime.reached["a witness forges frames"]
    await sim.retry(lambda: sim.operator.promote_member("node-4"))
    await sim.retry(lambda: sim.operator.transfer_leadership("node-4"))
    await sim.operator.rotate_root()
    await wait_for_root(sim, 2)
    assert not liar.secrets


@simulated(**SETTINGS)
async def test_a_remembered_witness_enters_no_new_profile_and_is_not_taken_for_a_holder(sim, tmp_path):
    """`qkms cert issue` writes the first list into profiles, and `qkms unseal --all` uses the census."""
    async with connect(sim, ["node-1", "node-4"], members_file=tmp_path / "members") as kms:
        await kms.list_nodes()
    assert list(list_remembered(kms.profile)) == HOLDERS
    kms = connect(sim, ["node-1", "node-4"], members_file=tmp_path / "members")
    assert WITNESS not in kms._select_signers().endpoints
    async with AsyncExitStack() as stack:
        await lose_both_sites(sim, stack)
        census = await kms._run(take_census(kms._shared, 1))
    assert (census.error is not None, census.witnesses) == (True, {WITNESS})
