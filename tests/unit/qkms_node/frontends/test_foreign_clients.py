"""Workloads of a foreign trust domain, and unusual keys, at every listener of a real node."""

import asyncio
import logging
import ssl
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import grpc.aio
import httpx
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, mldsa, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from basics.eventually import eventually
from basics.grpc_errors import draw
from foreign_keys.foreign_ca import DOMAIN, HOUR, WORKLOAD, ForeignCa
from one_node.local_node import ALICE
from protocols.frontend_node import FrontendNode, frontend_node
from protocols.kmip_node import Kmip, creation
from qkms.pki.chains import to_pem
from qkms.pki.development import Material
from qkms.pki.identifiers import read_identifiers
from qkms.pki.leaf import private_pem
from qkms.v1 import crypto_pb2, enrol_pb2, enrol_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_client import AsyncClient, CertificateSelector, Profile, errors
from qkms_client.transport.identity.renewal import renew
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import TrustDomain
from qkms_node.pki.logins import MARK, read_login

pytestmark = [pytest.mark.node, pytest.mark.slow]

LISTENERS = ("rpc", "crypto", "vault", "kmip", "metrics")


@dataclass
class Site:
    front: FrontendNode
    ca: ForeignCa
    bundle: Path

    def trust(self, pem):
        self.bundle.with_suffix(".new").write_bytes(pem)
        self.bundle.with_suffix(".new").replace(self.bundle)

    def mount(self, svid):
        return Material(self.front.node.config.tls.ca, *svid.mount(self.bundle.parent / str(uuid4())))

    def profile(self, svid, **settings):
        files = self.mount(svid)
        endpoints = {"node-1": self.front.node.address}
        return Profile(endpoints, files.ca, files.certificate, files.private_key, **settings)

    def channel(self, svid, listener="rpc"):
        config = self.front.node.config
        credentials = grpc.ssl_channel_credentials(
            config.tls.ca.read_bytes(), private_pem(svid.key), to_pem(svid.chain)
        )
        address = config.rpc.listen if listener == "rpc" else config.rpc.crypto_listen
        return grpc.aio.secure_channel(address, credentials)

    def http(self, svid, **options):
        files = self.mount(svid)
        context = ssl.create_default_context(cafile=files.ca)
        context.load_cert_chain(files.certificate, files.private_key)
        return httpx.AsyncClient(verify=context, timeout=patient(15), trust_env=False, **options)

    async def call_without_grpcio(self, svid, _listener):
        """Calls the crypto port on OpenSSL, because grpcio 1.86 signs with neither Ed25519 nor P-521."""
        request = crypto_pb2.RandomBytesRequest(length=8).SerializeToString()
        async with self.http(svid, http1=False, http2=True) as client:
            response = await client.post(
                f"https://{self.front.node.config.rpc.crypto_listen}/qkms.v1.CryptoService/RandomBytes",
                content=len(request).to_bytes(5) + request,
                headers={"content-type": "application/grpc", "te": "trailers"},
            )
        is_served = crypto_pb2.RandomBytesResponse.FromString(response.content[5:]).header.node_id
        return "ok" if is_served else str(response.headers)

    async def call(self, svid, listener):
        """Returns "ok", or what is known about the refusal."""
        if listener in ("rpc", "crypto"):
            async with self.channel(svid, listener) as channel:
                return await draw(channel)
        with suppress(httpx.TransportError, OSError, asyncio.IncompleteReadError):
            if listener == "kmip":
                [reason] = await Kmip(Holder(self.mount(svid)), self.front.kmip.port, None).attempt(creation())
                return "ok" if reason is None else f"reason {reason}"
            path = {"vault": "v1/transit/keys/cards", "metrics": "metrics"}.get(listener, "api/v1/keys/a/status")
            async with self.http(svid) as client:
                response = await client.get(self.front.url(listener, path))
            return "ok" if response.status_code == 200 else response.text
        return "closed"

    async def log_in(self, svid):
        async with self.http(svid) as client:
            response = await client.post(self.front.url("vault", "v1/auth/cert/login"))
        return response.json()["auth"]["client_token"]

    async def use(self, token, path="transit/keys/cards", method="GET"):
        url = self.front.url("vault", f"v1/{path}")
        return await self.front.plain.request(method, url, headers={"X-Vault-Token": token})


class Holder:
    """Stands in for the node that issues the certificate of a KMIP client."""

    def __init__(self, material):
        self.authority = self
        self.issue = lambda _: material


@pytest.fixture
async def site(tmp_path):
    """The rules allow everybody everything, and WORKLOAD is in access.admin."""
    ca = ForeignCa()
    bundle = tmp_path / "bundle.pem"
    bundle.write_bytes(ca.pem)
    domains = (TrustDomain(name=DOMAIN, ca=bundle),)
    async with frontend_node(tmp_path, admin=(ALICE.uri, WORKLOAD), trust_domains=domains) as front:
        await front.admin.create_key("cards")
        yield Site(front, ca, bundle)


async def test_workload_is_served_and_other_names_are_refused(site):
    for listener in LISTENERS:
        assert await site.call(site.ca.issue(WORKLOAD), listener) == "ok", listener
        for uris in ([ALICE.uri], ["spiffe://qkms.dev/node/node-1"], []):
            outcome = await site.call(site.ca.issue(*uris, common_name="alice"), listener)
            assert outcome != "ok"
            assert listener == "kmip" or f"only the trust domain {DOMAIN}" in outcome, listener
    for listener in ("etsi014", "skip"):
        assert await site.call(site.ca.issue(WORKLOAD), listener) == "closed"
    await site.front.node.node.base.inventory.flush()
    known = {each.principal async for each in site.front.admin.list_certificates()}
    assert ALICE.uri in known
    assert WORKLOAD not in known


async def test_no_chain_lets_a_foreign_ca_name_an_operator(site):
    issuing = ForeignCa("issuing", site.ca)
    genuine = site.front.node.authority.issue(ALICE)
    borrowed = x509.load_pem_x509_certificates(genuine.certificate.read_bytes() + genuine.ca.read_bytes())

    def pad(svid):
        return svid._replace(chain=[*svid.chain, *borrowed])

    for listener in LISTENERS:
        assert await site.call(pad(issuing.issue(WORKLOAD)), listener) == "ok", listener
        for uris in ([ALICE.uri], [WORKLOAD, ALICE.uri], [ALICE.uri, WORKLOAD], []):
            outcome = await site.call(pad(issuing.issue(*uris, common_name=ALICE.uri)), listener)
            assert f"only the trust domain {DOMAIN}" in outcome or (listener == "kmip" and outcome != "ok")
    async with AsyncClient(site.profile(pad(issuing.issue(WORKLOAD)))) as client:
        with pytest.raises(errors.PermissionDenied, match="is a platform identity"):
            await client.rotate_root()


async def test_workload_never_administers(site):
    svid = site.ca.issue(WORKLOAD)
    async with AsyncClient(site.profile(svid)) as client:
        for call in (
            lambda: client.get_policy("a"),
            client.rotate_root,
            lambda: client.create_token(ALICE.uri, ttl=HOUR),
        ):
            with pytest.raises(errors.PermissionDenied, match=f"platform identity of trustDomains/{DOMAIN}"):
                await call()
    for name in (WORKLOAD, f"spiffe://{DOMAIN}/node/node-1"):
        async with site.channel(site.ca.issue(name)) as channel:
            with pytest.raises(grpc.aio.AioRpcError, match="get a new certificate from its own CA"):
                await enrol_pb2_grpc.EnrolServiceStub(channel).RenewCertificate(
                    enrol_pb2.RenewCertificateRequest()
                )
    for name, action, allowed in (
        (WORKLOAD, "keys.list", True),
        (WORKLOAD, "roles.create", False),
        (ALICE.uri, "roles.create", True),
    ):
        assert (await site.front.admin.explain_policy(name, action)).allowed is allowed
    token = await site.log_in(svid)
    child = (await site.use(token, "auth/token/create", "POST")).json()["auth"]["client_token"]
    for each in (token, child):
        assert (await site.use(each)).status_code == 200
        assert "is a platform identity" in (await site.use(each, "auth/token/accessors", "LIST")).text
    assert (await site.use(site.front.token, "auth/token/accessors", "LIST")).status_code == 200


async def test_foreign_ca_cannot_pass_a_certificate_off_as_a_login(site):
    subject = x509.Name.from_rfc4514_string(f"2.5.4.44=999999,OU=k8s,O={MARK}")
    svid = site.ca.issue(WORKLOAD, subject=subject)
    assert read_login(svid.der[0]) == ("k8s", 999999)
    async with AsyncClient(site.profile(svid)) as client:
        with pytest.raises(errors.PermissionDenied, match=f"platform identity of trustDomains/{DOMAIN}"):
            await client.rotate_root()


async def test_a_bundle_keeps_its_cas_while_it_is_rewritten_in_place(site, monkeypatch):
    monkeypatch.setattr("qkms_node.access.ca_bundles.REWRITE_S", 3600)
    monkeypatch.setattr("qkms_node.access.trusted_cas.RECHECK_S", 0)
    svid = site.ca.issue(WORKLOAD)
    token = await site.log_in(svid)
    async with site.channel(svid) as rpc:
        watch = key_pb2_grpc.KeyServiceStub(rpc).WatchKeys(key_pb2.WatchKeysRequest())
        await watch.read()
        for written in (ForeignCa("next").pem + site.ca.pem[:100], b""):
            site.bundle.write_bytes(written)
            for listener in LISTENERS:
                assert await site.call(svid, listener) == "ok", listener
            assert (await site.use(token)).status_code == 200
            await site.front.admin.rotate_key("cards")
            assert await watch.read() is not grpc.aio.EOF
        monkeypatch.setattr("qkms_node.access.ca_bundles.REWRITE_S", 0)
        assert (await site.use(token)).status_code == 403
        async with asyncio.timeout(patient(10)):
            while await watch.read() is not grpc.aio.EOF:
                pass


async def test_removed_ca_ends_connections_streams_and_tokens(site):
    svid = site.ca.issue(WORKLOAD)
    successor = ForeignCa()
    token = await site.log_in(svid)
    async with site.channel(svid) as rpc, site.channel(svid, "crypto") as crypto:
        watch = key_pb2_grpc.KeyServiceStub(rpc).WatchKeys(key_pb2.WatchKeysRequest())
        await watch.read()
        site.trust(site.ca.pem + successor.pem)
        for listener in LISTENERS:
            assert await site.call(successor.issue(WORKLOAD), listener) == "ok"
        assert [await draw(rpc), await draw(crypto), watch.done()] == ["ok", "ok", False]
        assert (await site.use(token)).status_code == 200
        site.trust(successor.pem)
        async with asyncio.timeout(patient(10)):
            while await watch.read() is not grpc.aio.EOF:
                pass

        async def is_refused():
            return "ok" not in (await draw(rpc), await draw(crypto)) and (await site.use(token)).status_code == 403

        await eventually(is_refused)
    site.bundle.unlink()
    assert await site.call(successor.issue(WORKLOAD), "rpc") != "ok"
    assert any("no workload of example.org" in each for each in (await site.front.admin.status()).warnings)


@pytest.mark.parametrize("by", ["principal", "serial", "issuer"])
async def test_revocation_holds_at_every_listener(site, by):
    issuing = ForeignCa("issuing", site.ca)
    svid = issuing.issue(WORKLOAD)
    spared = site.ca.issue(f"spiffe://{DOMAIN}/other")
    token = await site.log_in(svid)
    (leaf, issuer) = map(read_identifiers, svid.der)
    value = {"principal": WORKLOAD, "serial": leaf.serial, "issuer": issuer.key_hash}[by]
    await site.front.admin.revoke_certificates(CertificateSelector(**{by: value}), force=True)
    assert (await site.use(token)).status_code == 403
    for listener in LISTENERS:
        outcome = await site.call(svid, listener)
        assert "was revoked" in outcome or (listener == "kmip" and outcome != "ok"), listener
        assert await site.call(spared, listener) == "ok"


async def test_expired_certificate_is_not_audited_under_the_name_that_it_claims(site):
    async with site.channel(
        site.ca.issue("spiffe://qkms.dev/service/bob", end=timedelta(seconds=patient(2)))
    ) as rpc:
        await rpc.channel_ready()
        await asyncio.sleep(patient(2) + 0.1)
        assert "your certificate expired" in await draw(rpc)
    assert not site.front.records()


async def test_sdk_follows_the_files_and_leaves_renewal_to_their_issuer(site, caplog):
    due = site.ca.issue(WORKLOAD, begin=-0.75 * HOUR, end=0.25 * HOUR)
    profile = site.profile(due, renew=True)
    with caplog.at_level(logging.WARNING, "qkms_client"):
        async with AsyncClient(profile) as client:
            assert await client.decrypt("cards", (await client.encrypt("cards", b"x")).ciphertext)
            site.ca.issue(f"spiffe://{DOMAIN}/next").mount(profile.certificate.parent)

            async def has_followed():
                return (await client.create_key(f"k{uuid4().hex}")).creator == f"spiffe://{DOMAIN}/next"

            await eventually(has_followed)
        assert not caplog.messages
        site.ca.issue(WORKLOAD, begin=-0.9 * HOUR, end=0.1 * HOUR).mount(profile.certificate.parent)
        async with AsyncClient(profile) as client:
            await client.get_key("cards")
        assert "SPIRE or cert-manager, must replace it" in caplog.messages[0]
    with pytest.raises(errors.ProfileInvalid, match="cannot be renewed here"):
        renew(profile)


@pytest.mark.parametrize(
    ("generate", "kind"),
    [(ed25519.Ed25519PrivateKey.generate, "Ed25519"), (lambda: ec.generate_private_key(ec.SECP521R1()), "P-521")],
    ids=["ed25519", "p521"],
)
async def test_key_works_wherever_tls_permits(site, generate, kind):
    svid = site.ca.issue(WORKLOAD, key=generate())
    ca = ForeignCa("unusual", key=generate())
    site.trust(site.ca.pem + ca.pem)
    for listener in LISTENERS:
        call = site.call_without_grpcio if listener == "crypto" else site.call
        assert (await call(svid, listener) == "ok") is (listener != "rpc"), listener
        assert await site.call(ca.issue(WORKLOAD), listener) == "ok"
    await expect_refusal(site, svid, f"{kind}, which the TLS library of gRPC cannot verify", at_once=True)


@pytest.mark.parametrize("size", [65, 87])
async def test_the_larger_ml_dsa_keys_connect(site, size):
    svid = site.ca.issue(WORKLOAD, key=getattr(mldsa, f"MLDSA{size}PrivateKey").generate())
    for listener in ("rpc", "crypto"):
        assert await site.call(svid, listener) == "ok", listener
    async with AsyncClient(site.profile(svid)) as client:
        await client.get_key("cards")


async def test_sdk_tells_why_a_certificate_is_refused(site):
    servers = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
    unusual = ed448.Ed448PrivateKey.generate()
    site.trust(site.ca.pem + ForeignCa("unusual", key=unusual).pem)
    for svid, reason in (
        (site.ca.issue(WORKLOAD, key=unusual), "its key is Ed448"),
        (site.ca.issue(WORKLOAD, key=mldsa.MLDSA44PrivateKey.generate()), "its key is ML-DSA-44"),
        (site.ca.issue(WORKLOAD, key=ec.generate_private_key(ec.SECP256K1())), "on the curve secp256k1"),
        (site.ca.issue(WORKLOAD, extensions=[servers]), "lacks client authentication"),
        (ForeignCa("unusual", key=unusual).issue(WORKLOAD), "its CA has an Ed448 key"),
    ):
        await expect_refusal(site, svid, reason, at_once=True)
    for svid, reason in (
        (site.ca.issue(WORKLOAD, key=rsa.generate_private_key(65537, 1024)), "use RSA keys of 2048 bits"),  # noqa: S505
        (site.ca.issue(WORKLOAD, begin=HOUR / 2), "check the clocks"),
        (ForeignCa().issue(WORKLOAD), "or a CA in the node's tls.trust_domains"),
    ):
        await expect_refusal(site, svid, reason)


async def expect_refusal(site, svid, reason, at_once=False):
    """`at_once`: no retry can help, so the client must not use up its time."""
    async with AsyncClient(site.profile(svid, timeout_s=patient(60 if at_once else 1))) as client:
        with pytest.raises(errors.Unavailable, match=reason):
            await asyncio.wait_for(client.get_key("cards"), patient(5))
