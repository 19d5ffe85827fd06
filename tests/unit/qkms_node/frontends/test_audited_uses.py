"""By whatever way a call arrives, its audit record names the key version and the credential."""

import re
from datetime import timedelta

import grpc.aio
import pytest

from one_node.local_node import BOB
from protocols.frontend_rows import DATA, list_rows
from protocols.frontend_subject import create_subject
from protocols.frontend_subject import node as node
from qkms.key_ids import is_key_id
from qkms.pki.identifiers import read_identifiers, split_certificates
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_client import AsyncClient, AuditChain, CertificateSelector, Rule
from qkms_client import errors as e
from qkms_node.api import call
from qkms_node.frontends import listener

pytestmark = [pytest.mark.node, pytest.mark.slow]


def read_serial(node):
    certificate = node.node.authority.issue(BOB).certificate
    return read_identifiers(split_certificates(certificate.read_bytes())[0]).serial


async def search(node, **filters):
    found = await node.admin.search_audit(AuditChain.CALLS, **filters)
    assert (found.unread, found.gaps) == ((), ())
    return found.records


async def test_every_use_names_its_version_and_credential_and_is_counted(node):
    subject = await create_subject(node)
    expected = {}
    for row in (row for row in list_rows(node.api) if row.use):
        before = len(node.records())
        assert await row.send(node, subject) == "OK", row
        new = node.records()[before:]
        record = [each for each in new if each["method"] == row.method][-1]
        needs_version = (row.action, row.kind) != ("crypto.public_key", "signing")
        assert (f"keys/{subject.keys[row.kind]}/versions/1" in record["versions"]) is needs_version, row
        assert record["credential"].startswith(("certificates/", "tokens/", "accessKeys/")), row
    for record in node.records():
        for name in record["versions"]:
            kind = name.split("/")[1], record["method"]
            expected[kind] = expected.get(kind, 0) + record.get("count", 1)
    usage = await node.admin.key_usage(principal=BOB.uri)
    assert {(each.key_id, each.method): each.calls for each in usage.uses} == expected


async def test_a_version_finds_its_own_uses_and_no_others(node):
    admin = node.admin
    await admin.create_key("pay", allow_leases=True)
    old = (await admin.encrypt("pay", DATA)).ciphertext
    await admin.rotate_key("pay")
    new = (await admin.encrypt("pay", DATA)).ciphertext
    await admin.rotate_key("pay")
    await admin.decrypt("pay", new)
    await admin.rewrap("pay", old)
    await admin.disable_version("pay", 1)
    with pytest.raises(e.VersionDisabled):
        await admin.decrypt("pay", old)
    await admin.disable_key("pay")
    with pytest.raises(e.KeyDisabled):
        await admin.decrypt("pay", new)

    async def list_calls(number):
        records = await search(node, resource=f"keys/pay/versions/{number}")
        assert {each.resource for each in records if each.versions} == {"keys/pay"}
        return [(each.method.partition("/")[2], each.code) for each in records]

    refused = ("Decrypt", "VERSION_DISABLED")
    assert await list_calls(1) == [("Encrypt", "OK"), ("Rewrap", "OK"), ("DisableVersion", "OK"), refused]
    assert await list_calls(2) == [("Encrypt", "OK"), ("Decrypt", "OK"), ("Decrypt", "KEY_DISABLED")]
    assert await list_calls(3) == [("Rewrap", "OK")]


async def test_a_batch_counts_each_item_for_its_own_version(node):
    await node.admin.create_key("pay")
    texts = []
    for _ in range(2):
        texts.append((await node.transit("encrypt/pay", plaintext="YQ=="))["ciphertext"])
        await node.admin.rotate_key("pay")
    await node.transit("decrypt/pay", batch_input=[{"ciphertext": texts[index]} for index in (0, 1, 0, 0, 1)])
    uses = (await node.admin.key_usage("pay")).uses
    assert [(each.version, each.calls) for each in uses if each.method.endswith("Decrypt")] == [(1, 3), (2, 2)]
    assert [each.count for each in await search(node, resource="keys/pay/versions/1", method="Decrypt")] == [3]


async def test_an_export_of_many_versions_has_several_records(node, monkeypatch):
    monkeypatch.setattr(call, "VERSIONS_PER_RECORD", 2)
    await node.transit("keys/pay", exportable=True, allow_plaintext_backup=True)
    for _ in range(2):
        await node.admin.rotate_key("pay")
    await node.transit("backup/pay", method="GET")
    assert [len(each["versions"]) for each in node.records() if each["versions"]] == [2, 1]
    assert [(each.version, each.calls) for each in (await node.admin.key_usage("pay")).uses] == [
        (1, 1),
        (2, 1),
        (3, 1),
    ]


async def test_a_denied_call_is_found_by_its_key_but_is_no_use(node):
    await node.admin.create_key("pay")
    ciphertext = (await node.admin.encrypt("pay", DATA)).ciphertext
    await node.admin.update_policy("bob", [Rule(("keys.get",), keys=("*",))])
    async with AsyncClient(node.node.profile(BOB)) as bob:
        with pytest.raises(e.PermissionDenied):
            await bob.update_key("pay", allow_leases=True)
        with pytest.raises(e.PermissionDenied):
            await bob.decrypt("pay", ciphertext)
    denied = await search(node, resource="keys/pay", code="PERMISSION_DENIED")
    assert [each.method for each in denied] == ["KeyService/UpdateKey", "CryptoService/Decrypt"]
    assert denied[1].versions == ("keys/pay/versions/1",)
    assert (await node.admin.key_usage(principal=BOB.uri)).uses == ()


async def test_refusals_of_a_revoked_certificate_name_it_and_its_principal(node, monkeypatch):
    monkeypatch.setattr(listener, "EXPIRED_S", 3_600)
    subject = await create_subject(node)
    serial = read_serial(node)
    await node.admin.revoke_certificates(CertificateSelector(serial=serial))
    rows = {row.listener: row for row in list_rows(node.api) if row.use and "token" not in row.frontend}
    del rows["xks"]  # it takes an access key
    for row in rows.values():
        if row.listener != "crypto":
            assert await row.send(node, subject) != "OK", row
    with pytest.raises(grpc.aio.AioRpcError, match="was revoked"):
        await crypto_pb2_grpc.CryptoServiceStub(node.crypto).RandomBytes(crypto_pb2.RandomBytesRequest(length=1))
    refusals = await search(node, credential=serial.lower(), code="PERMISSION_DENIED")
    assert {each.listener for each in refusals} == rows.keys()
    assert {(each.principal, each.credential) for each in refusals} == {(BOB.uri, f"certificates/{serial}")}
    assert await search(node, credential="01", code="PERMISSION_DENIED") == ()


async def test_refusals_of_a_revoked_token_name_it_and_its_principal(node):
    issued = await node.admin.create_token(BOB.uri, ttl=timedelta(hours=1))
    name = issued.record.name
    await node.admin.revoke_token(name)
    for node.token in (issued.token, "qkms." + "A" * 43, "a password"):
        assert (await node.vault("transit/random", by_token=True)).status_code == 403
    revoked, invented, password = await search(node, code="PERMISSION_DENIED")
    assert (revoked.principal, revoked.credential) == (BOB.uri, name)
    assert invented.principal == ""
    assert (password.principal, password.credential) == ("", "")
    assert await search(node, credential=name.removeprefix("tokens/")) == (revoked,)


async def test_a_search_for_a_credential_names_the_tokens_that_it_has_created(node):
    await node.admin.create_key("pay")
    node.token = (await node.vault("auth/cert/login")).json()["auth"]["client_token"]
    node.token = (await node.vault("auth/token/create", by_token=True)).json()["auth"]["client_token"]
    assert (await node.vault("transit/encrypt/pay", plaintext="AAAA", by_token=True)).status_code == 200
    credential = read_serial(node)
    for _ in ("the login", "its child"):
        found = await node.admin.search_audit(AuditChain.CALLS, credential=credential, resource="pay")
        assert not found.records
        [gap] = found.gaps
        [credential] = re.findall(r"tokens/\w+", gap)
    assert len(await search(node, credential=credential, resource="pay")) == 1


async def test_usage_needs_its_permission_and_stays_within_a_tenant(node):
    admin = node.admin
    for key_id in ("hr.pay", "shop.cards"):
        await admin.create_key(key_id)
        await admin.encrypt(key_id, DATA)
    async with AsyncClient(node.node.profile(BOB)) as bob:
        await admin.update_policy("bob", [Rule(("keys.usage",), ("hr.*",))])
        assert [each.key_id for each in (await bob.key_usage()).uses] == ["hr.pay"]
        assert list((await bob.last_uses(["hr.pay", "shop.cards"])).times) == ["hr.pay"]
        with pytest.raises(e.PermissionDenied):
            await bob.key_usage("shop.cards")
        await admin.update_policy("bob", [Rule(("keys.get", "keys.list", "audit.query"), keys=("*",))])
        with pytest.raises(e.PermissionDenied):
            await bob.key_usage()


async def test_a_query_for_a_key_finds_every_call_that_was_decided_on_it(node):
    subject = await create_subject(node)
    for row in list_rows(node.api):
        if (
            row.action in ("keys.import", "keys.update", "keys.create", "grants.create")
            and row.listener != "crypto"
        ):
            await row.send(node, subject)
    decided = {}
    for record in node.records():
        for key_id in filter(is_key_id, {each[1] for each in record["decisions"]}):
            assert record["resource"], record
            decided.setdefault(key_id, set()).add(record["n"])
    assert len(decided) > 5
    for key_id, numbers in decided.items():
        assert numbers <= {each.number async for each in node.admin.query_audit(AuditChain.CALLS, resource=key_id)}
