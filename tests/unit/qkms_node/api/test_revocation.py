"""Revoking certificates: renewals, administrators, safeguards, a lagging node, and the way back."""

import asyncio
import hashlib
import os
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import grpc
import pytest
from msgspec import structs

from basics.eventually import eventually
from basics.grpc_errors import reason
from ledgers.ledger_world import request
from one_node.local_node import ALICE, BOB
from one_node.outdated_ledger import isolate, lag
from one_node.signing_node import identify, is_served, issue, renew
from one_node.signing_node import node as node
from qkms.pki.algorithms import generate_key
from qkms.pki.authority import Authority, Subject
from qkms.pki.development import DevelopmentPki, Identity
from qkms.v1 import certificate_pb2, certificate_pb2_grpc
from qkms_client import AsyncClient, AuditChain, CertificateSelector, CertificateSource, Rule, errors, linearizable
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import LimitsSection
from qkms_node.ledger import commands
from qkms_node.ledger.certificates import inventory
from qkms_node.ledger.certificates.records import Selector
from qkms_node.ledger.members.cluster_version import RELEASE_0_5, cluster_version
from qkms_node.service.certificates.administrator import proof_file
from qkms_node.service.certificates.inventory import Inventory
from qkms_node.service.certificates.use_cases import Revocations
from qkms_node.service.cluster.members import Members

pytestmark = [pytest.mark.node, pytest.mark.slow]

NODE = Identity("node", "node-1")
SECRET = bytes(range(32))


async def test_stolen_administrator_certificate_lifts_a_ban_but_no_revocation(node, tmp_path):
    stolen = issue(node, ALICE, tmp_path / "stolen")
    async with AsyncClient(stolen) as thief:
        await node.admin.create_policy("stolen", [Rule(("*",), allow=False)])
        await node.admin.create_role("stolen", principals=[ALICE.uri], policies=["stolen"])
        await thief.delete_role("stolen")

        await thief.create_role("lockout", principals=["*"], policies=["stolen"])
        await node.admin.revoke_certificates(CertificateSelector(serial=identify(stolen.certificate).serial))
        with pytest.raises(errors.PermissionDenied, match="was revoked"):
            await thief.delete_role("lockout")
    assert [role.name async for role in node.admin.list_roles()] == ["roles/lockout"]


async def test_serial_covers_the_renewals_of_a_certificate(node, tmp_path):
    stolen, other = issue(node, BOB, tmp_path / "stolen"), issue(node, BOB, tmp_path / "other")
    serial = identify(stolen.certificate).serial
    await renew(stolen)
    await renew(stolen)
    assert await is_served(other)
    impact = (await node.admin.revoke_certificates(CertificateSelector(serial=serial.lower()))).impact
    assert sorted(each.source.name for each in impact.revoked) == ["FIRST_USE", "RENEWED", "RENEWED"]
    assert [each.serial for each in impact.remaining] == [identify(other.certificate).serial]
    assert (await is_served(stolen), await is_served(other)) == (False, True)
    with pytest.raises(errors.PermissionDenied, match="was revoked"):
        await renew(stolen)


async def test_principal_covers_what_was_first_issued_before(node, tmp_path):
    stolen = issue(node, BOB, tmp_path / "stolen")
    await renew(stolen)
    await node.admin.revoke_certificates(CertificateSelector(principal=BOB.uri))
    await asyncio.sleep(0.002)
    assert (await is_served(stolen), await is_served(issue(node, BOB, tmp_path / "new"))) == (False, True)
    # As a node would that has not heard of the revocation yet.
    stolen.certificate.write_bytes(node.authority.authority.renew(stolen.certificate.read_bytes()))
    assert not await is_served(stolen)


async def test_issue_date_spares_later_certificates(node, tmp_path):
    old = issue(node, BOB, tmp_path / "old")
    await asyncio.sleep(0.002)
    cutoff = datetime.now(UTC)
    new = issue(node, BOB, tmp_path / "new")
    await node.admin.revoke_certificates(CertificateSelector(principal=BOB.uri, issued_before=cutoff))
    assert (await is_served(old), await is_served(new)) == (False, True)


async def test_issuer_can_keep_the_known_certificates(node, tmp_path):
    used, registered, unknown = (issue(node, BOB, tmp_path / name) for name in ("used", "registered", "unknown"))
    assert await is_served(used)
    known = await node.admin.register_certificate(registered.certificate.read_bytes())
    assert (known.principal, known.source) == (BOB.uri, CertificateSource.REGISTERED)
    selector = CertificateSelector(issuer=identify(node.authority.certificate_path).key_hash)
    with pytest.raises(errors.RevocationUnsafe, match="no quorum"):
        await node.admin.revoke_certificates(selector, force=True)
    await node.admin.revoke_certificates(replace(selector, keep_known_before=datetime.max.replace(tzinfo=UTC)))
    assert [await is_served(each) for each in (used, registered, unknown)] == [True, True, False]
    assert "issuer=" in (await node.admin.register_certificate(unknown.certificate.read_bytes())).revocation


async def test_risks_need_force(node):
    own = CertificateSelector(principal=ALICE.uri)
    planned = await node.admin.revoke_certificates(own, dry_run=True)
    assert (len(planned.impact.risks), planned.changed) == (2, False)
    with pytest.raises(errors.RevocationUnsafe, match=r"your own certificate.*no administrator"):
        await node.admin.revoke_certificates(own)
    assert not [each async for each in node.admin.list_revocations()]
    await node.admin.add_member("node-2", "127.0.0.2:1", "127.0.0.2:2")
    with pytest.raises(errors.RevocationUnsafe, match="cuts node-2 off"):
        await node.admin.revoke_certificates(CertificateSelector(principal="spiffe://qkms.dev/node/node-2"))
    assert (await node.admin.revoke_certificates(own, force=True)).changed
    assert not await is_served(node.profile())


async def test_voter_with_an_unknown_certificate_counts_as_covered_by_any_ca(node):
    with node.node.base.store.view() as state:
        state.members["node-2"] = structs.replace(state.members["node-1"], node_id="node-2")
    with pytest.raises(errors.RevocationUnsafe, match="of node-2, and would leave no quorum"):
        await node.admin.revoke_certificates(CertificateSelector(issuer="0" * 64), force=True)


async def test_leftovers_are_listed(node):
    await node.admin.create_key("cards")
    async with AsyncClient(node.profile(BOB)) as thief:
        token = await thief.create_token("vault", ttl=timedelta(hours=1))
        grant = await thief.create_grant(
            "accomplice", actions=["crypto.decrypt"], keys=["cards"], ttl=timedelta(hours=1)
        )
        await thief.add_member("node-9", "127.0.0.9:1", "127.0.0.9:2")
        await thief.create_policy("wide", [Rule(actions=("*",), keys=("*",))])
    await node.admin.create_policy("honest", [Rule(actions=("keys.get",), keys=("*",))])
    await node.admin.add_member("node-8", "127.0.0.8:1", "127.0.0.8:2")
    await node.admin.create_token("honest", ttl=timedelta(hours=1))
    impact = (await node.admin.revoke_certificates(CertificateSelector(principal=BOB.uri))).impact
    assert impact.leftovers == ("members/node-9", token.record.name, "policies/wide")
    assert impact.ended == (grant.name,)


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"serial": "xyz"},
        {"issuer": "00"},
        {"principal": "spiffe://qkms.dev/*"},
        {"serial": "01", "issuer": "0" * 64},
        {"serial": "01", "issued_before": datetime(2020, 1, 1, tzinfo=UTC)},
        {"principal": BOB.uri, "issued_before": datetime(2999, 1, 1, tzinfo=UTC)},
        {"principal": BOB.uri, "issued_before": datetime(1960, 1, 1, tzinfo=UTC)},
        {"principal": BOB.uri, "keep_known_before": datetime(2020, 1, 1, tzinfo=UTC)},
    ],
)
async def test_invalid_selector_revokes_nothing(node, fields):
    with pytest.raises(errors.InvalidField, match="selector"):
        await node.admin.revoke_certificates(CertificateSelector(**fields), force=True)
    assert not [each async for each in node.admin.list_revocations()]


async def test_foreign_certificate_is_not_registered(node, tmp_path):
    for content in (b"text", DevelopmentPki(tmp_path / "other").issue(BOB).certificate.read_bytes()):
        with pytest.raises(errors.InvalidField, match="certificate"):
            await node.admin.register_certificate(content)


@pytest.mark.parametrize("node", [LimitsSection(max_requests=100)], indirect=True)
async def test_full_ledger_takes_revocations_and_lists_them_in_pages(node):
    with pytest.raises(errors.LedgerFull):  # noqa: PT012
        for number in range(101):
            await node.admin.create_tenant(f"t{number}")
    serials = {f"{number:02X}" for number in range(25)}
    for serial in serials:
        await node.admin.revoke_certificates(CertificateSelector(serial=serial))
    assert sorted([each.selector.serial async for each in node.admin.list_revocations(page_size=7)]) == sorted(
        serials
    )


@pytest.mark.parametrize("call", ["read", "write"])
async def test_call_that_waits_for_the_ledger_is_checked_again(node, monkeypatch, call):
    await node.admin.create_key("cards")
    async with AsyncClient(node.profile(BOB)) as thief:
        await thief.get_key("cards")
        selector = Selector(serial=identify(node.profile(BOB).certificate).serial)
        lag(node, monkeypatch, commands.RevokeCertificates(request(), selector))
        with pytest.raises(errors.PermissionDenied, match="was revoked"):
            await (
                thief.get_key("cards", consistency=linearizable())
                if call == "read"
                else thief.revoke_certificates(CertificateSelector(serial="01"))
            )


async def test_renewal_needs_no_quorum_and_enters_the_inventory_later(node, tmp_path):
    profile = issue(node, BOB, tmp_path / "bob")
    isolate(node, 0)
    await renew(profile)
    node.replica.heal()

    async def are_both_known():
        return len([each async for each in node.admin.list_certificates(principal=BOB.uri, page_size=1)]) == 2

    await eventually(are_both_known)


async def test_renewal_that_leaves_its_ca_is_recorded_or_refused(node, tmp_path, monkeypatch):
    root = node.authority.authority
    profile = issue(node, BOB, tmp_path / "forged")
    key = generate_key()
    stolen = Authority(key, root.trusted, [root.sign_intermediate(key.public_key(), "node-2")])
    for path, content in zip(
        (profile.certificate, profile.private_key), stolen.issue(Subject(BOB.uri, "bob")), strict=True
    ):
        path.write_bytes(content)
    with monkeypatch.context() as patch:
        patch.setattr(inventory, "MAX_CERTIFICATES_OF_ONE", 0)
        with pytest.raises(errors.QkmsError, match="inventory has no room"):
            await renew(profile)
    for count in (2, 3):  # the second renewal stays under the root
        await renew(profile)
        with node.node.base.store.view() as state:
            assert len(state.certificates.by_principal[BOB.uri]) == count


async def recover(node, caller=NODE, secret=SECRET, principal=ALICE.uri, **fields):
    async with node.channel(caller) as channel:
        asked = certificate_pb2.RecoverAdministratorRequest(secret=secret, principal=principal, **fields)
        return await certificate_pb2_grpc.CertificateServiceStub(channel).RecoverAdministrator(asked)


def prove(node):
    proof_file(node.config).write_bytes(hashlib.sha256(SECRET).digest())


async def test_recovery_revokes_the_administrator_and_is_audited(node, tmp_path):
    accomplice = node.profile(BOB)
    prove(node)
    await recover(node, also_revoke=[BOB.uri])
    assert not await is_served(node.profile())
    assert not await is_served(accomplice)
    async with AsyncClient(issue(node, ALICE, tmp_path / "new")) as admin:
        records = [
            each async for each in admin.query_audit(AuditChain.MUTATIONS) if each.method == "revoke_certificates"
        ]
    assert [each.principal for each in records] == [NODE.uri] * 2
    assert await reason(recover(node)) == "PERMISSION_DENIED"  # the secret works once


async def test_recovery_needs_the_nodes_certificate_and_its_disk(node):
    assert await reason(recover(node)) == "PERMISSION_DENIED"
    prove(node)
    assert await reason(recover(node, secret=bytes(32))) == "PERMISSION_DENIED"
    for caller in (ALICE, Identity("node", "node-2")):
        assert await reason(recover(node, caller)) == "PERMISSION_DENIED"
    os.utime(proof_file(node.config), (0, 0))
    assert await reason(recover(node)) == "PERMISSION_DENIED"
    for fields in ({"principal": BOB.uri}, {"also_revoke": [NODE.uri]}):
        prove(node)
        assert await reason(recover(node, **fields)) == "INVALID_FIELD"
    assert await is_served(node.profile())


async def test_a_learner_says_so_although_the_ledger_changes_during_the_recovery(node, monkeypatch):
    """The change makes the node decide again, and that second run needs the secret too."""

    async def change_ledger(_):
        await node.admin.create_key(f"key-{uuid4()}")

    monkeypatch.setattr(Inventory, "flush", change_ledger)
    monkeypatch.setattr(Members, "custodians", lambda *_: ())
    prove(node)
    assert await reason(recover(node)) == "NOT_A_MEMBER"
    assert await is_served(node.profile())


async def test_of_several_recoveries_with_one_secret_only_one_succeeds(node):
    prove(node)
    results = await asyncio.gather(*(recover(node) for _ in range(4)), return_exceptions=True)
    refusals = [each.code() for each in results if isinstance(each, grpc.RpcError)]
    assert refusals == [grpc.StatusCode.PERMISSION_DENIED] * 3


async def test_recovery_can_revoke_a_stolen_ca(node, tmp_path):
    known = node.profile(BOB)
    forged = issue(node, BOB, tmp_path / "forged")
    assert await is_served(known)
    stolen_ca = {"issuer": identify(node.authority.certificate_path).key_hash}
    prove(node)
    assert await reason(recover(node, stolen_ca=stolen_ca)) == "REVOCATION_UNSAFE"
    assert await is_served(node.profile())
    prove(node)
    await recover(node, stolen_ca=stolen_ca | {"keep_known_before": datetime.now(UTC) + timedelta(hours=1)})
    assert [await is_served(each) for each in (known, forged, node.profile())] == [True, False, False]


async def test_recovery_does_not_leave_the_administrator_with_a_revoked_ca(node):
    issuer = "1" * 64
    prove(node)
    assert await reason(recover(node, stolen_ca={"issuer": issuer}, new_issuers=[issuer])) == "REVOCATION_UNSAFE"
    await node.admin.revoke_certificates(CertificateSelector(issuer=issuer))
    prove(node)
    assert await reason(recover(node, new_issuers=[issuer])) == "REVOCATION_UNSAFE"
    assert await is_served(node.profile())


async def test_revoked_node_cannot_recover_and_says_so(node):
    selector = Selector(serial=identify(node.config.tls.certificate).serial)
    await node.node.base.proposer.execute(commands.RevokeCertificates(request(), selector))
    prove(node)
    with pytest.raises(grpc.aio.AioRpcError, match="was revoked"):
        await recover(node)
    assert any("was revoked" in warning for warning in (await node.admin.status()).warnings)


async def test_node_that_is_no_voter_cannot_recover(node):
    with node.node.base.store.view() as state:
        state.members["node-2"] = state.members.pop("node-1")
    prove(node)
    assert await reason(recover(node)) == "NOT_A_MEMBER"


@pytest.mark.parametrize("error_ms", [86_400_000, -86_400_000])
async def test_the_clock_of_the_node_that_revokes_does_not_matter(node, tmp_path, monkeypatch, error_ms):
    assert await node.node.base.store.wait_for(lambda s: cluster_version(s) >= RELEASE_0_5, patient(5))
    fix_times = Revocations.fix_times

    def fix_by_wrong_clock(self, state, selector):
        self._now_ms = lambda: int(datetime.now(UTC).timestamp() * 1000) + error_ms
        return fix_times(self, state, selector)

    monkeypatch.setattr(Revocations, "fix_times", fix_by_wrong_clock)
    old = issue(node, BOB, tmp_path / "old")
    done = await node.admin.revoke_certificates(CertificateSelector(principal=BOB.uri))
    assert done.revocation.selector.issued_before == done.revocation.revoke_time + timedelta(milliseconds=1)
    await asyncio.sleep(0.002)
    assert not await is_served(old)
    assert await is_served(issue(node, BOB, tmp_path / "new"))
