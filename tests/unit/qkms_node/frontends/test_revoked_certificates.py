"""A revocation applies on every listener: to new and open connections, to streams, and to login tokens."""

import asyncio
import ssl
from datetime import timedelta
from functools import partial

import grpc.aio
import httpx
import pytest

from basics.eventually import eventually
from one_node.local_node import ALICE, BOB
from protocols import frontend_node
from protocols.frontend_rows import DATA, UNTOLD, list_rows
from protocols.frontend_subject import create_subject
from protocols.frontend_subject import node as node
from protocols.vault_node import LOGIN, USE, vault_node
from qkms.pki.development import DevelopmentPki
from qkms.pki.identifiers import read_identifiers, split_certificates
from qkms.v1 import crypto_pb2, crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_client import CertificateSelector
from qkms_dev.cluster.waits import patient
from qkms_node.config.tls import XksSection
from qkms_node.frontends import listener

pytestmark = [pytest.mark.node, pytest.mark.slow]

BY_PRINCIPAL = CertificateSelector(principal=BOB.uri)


def identify(path):
    return read_identifiers(split_certificates(path.read_bytes())[0])


@pytest.mark.parametrize("is_open", [True, False], ids=["open connections", "new connections"])
async def test_every_operation_is_refused(node, monkeypatch, is_open):
    monkeypatch.setattr(listener, "EXPIRED_S", 3_600)
    subject = await create_subject(node)
    rows = list_rows(node.api)
    harmless = {row.frontend: row for row in rows if row.use or row.label in ("status", "entropy", "scrape")}
    for row in harmless.values() if is_open else ():
        assert await row.send(node, subject) != "PERMISSION_DENIED", row
    await node.admin.revoke_certificates(BY_PRINCIPAL)
    revision = node.node.node.base.store.revision
    for row in rows:
        is_sent_away = row.listener == "crypto" and row.method.startswith("CryptoService/")
        if not is_sent_away and row.frontend != "xks":  # its credential is in a file
            assert await row.send(node, subject) in ("PERMISSION_DENIED", UNTOLD), row
    with pytest.raises(grpc.aio.AioRpcError, match="was revoked") as refusal:
        await crypto_pb2_grpc.CryptoServiceStub(node.crypto).RandomBytes(crypto_pb2.RandomBytesRequest(length=1))
    assert refusal.value.code() is grpc.StatusCode.UNAVAILABLE
    assert node.node.node.base.store.revision == revision
    assert (await node.vault("transit/random", by_token=True)).status_code == 403


async def test_another_credential_does_not_help_a_revoked_certificate(node):
    await node.admin.revoke_certificates(BY_PRINCIPAL)
    node.token = (await node.admin.create_token(BOB.uri, ttl=timedelta(hours=1))).token
    assert (await node.vault("transit/random", by_token=True)).status_code == 200
    node.plain = node.http
    response = await node.vault("transit/random", by_token=True)
    assert (response.status_code, "was revoked" in response.text) == (403, True)


async def test_xks_refuses_a_revoked_client_certificate(tmp_path, monkeypatch):
    aws = DevelopmentPki(tmp_path / "aws", "AWS")
    monkeypatch.setattr(frontend_node, "XksSection", partial(XksSection, client_ca=aws.certificate_path))
    async with frontend_node.frontend_node(tmp_path) as started:
        material = aws.issue(BOB)
        context = ssl.create_default_context(cafile=started.node.authority.certificate_path)
        context.load_cert_chain(material.certificate, material.private_key)
        async with httpx.AsyncClient(verify=context, trust_env=False) as started.plain:
            await started.admin.create_key("cards")
            assert (await started.xks("keys/cards/metadata")).status_code == 200
            await started.admin.revoke_certificates(
                CertificateSelector(serial=identify(material.certificate).serial)
            )
            assert (await started.xks("keys/cards/metadata")).status_code in (401, 403)


async def test_idle_connections_and_streams_end(node):
    await node.admin.create_key("cards")
    material = node.node.authority.issue(BOB)
    context = ssl.create_default_context(cafile=material.ca)
    context.load_cert_chain(material.certificate, material.private_key)
    addresses = [node.addresses[name] for name in ("vault", "kmip", "etsi014", "skip", "metrics")]
    idle = [await asyncio.open_connection(*address.split(":"), ssl=context) for address in addresses]
    watch = key_pb2_grpc.KeyServiceStub(node.rpc).WatchKeys(key_pb2.WatchKeysRequest())
    await watch.read()
    encrypt = crypto_pb2.StreamRequest(call={"encrypt": {"name": "keys/cards", "plaintext": DATA}})
    calls = crypto_pb2_grpc.CryptoServiceStub(node.rpc).Stream()
    await calls.write(encrypt)
    assert not (await calls.read()).answer.HasField("status")

    await node.admin.revoke_certificates(BY_PRINCIPAL)
    await node.admin.rotate_key("cards")
    async with asyncio.timeout(patient(10)):
        for reader, writer in idle:
            assert await reader.read() == b""
            writer.close()
        assert [await watch.read(), await calls.read()] == [grpc.aio.EOF] * 2


async def test_login_ends_with_its_certificate(tmp_path):
    async with vault_node(tmp_path) as vault:
        token = (await vault.log_in())["client_token"]
        issued = await vault.sdk.create_token(BOB.uri, ttl=timedelta(hours=1))
        serial = identify(vault.node.authority.issue(BOB).certificate).serial
        result = await vault.sdk.revoke_certificates(CertificateSelector(serial=serial))
        assert (result.impact.ended_logins, result.impact.revoked_count) == (1, 1)
        assert (await vault.status(USE, token), await vault.status(USE, issued.token)) == (403, 200)


async def test_listeners_own_ca_can_be_revoked(tmp_path):
    company = DevelopmentPki(tmp_path / "company", "a company's CA")
    material = company.issue(BOB)
    async with vault_node(tmp_path, client_ca=company.certificate_path) as vault:
        auth = await vault.log_in(material)
        own = await vault.sdk.create_token(ALICE.uri, ttl=timedelta(hours=1))

        async def is_known():
            return [each async for each in vault.sdk.list_certificates(principal=auth["metadata"]["principal"])]

        await eventually(is_known)
        await vault.sdk.revoke_certificates(
            CertificateSelector(issuer=identify(company.certificate_path).key_hash)
        )
        async with vault.connect(material) as client:
            assert "the CA of certificate" in (await client.post(LOGIN)).text
        assert (await vault.status(USE, auth["client_token"]), await vault.status(USE, own.token)) == (403, 200)
