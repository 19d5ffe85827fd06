"""A node with ML-DSA certificates tells those who cannot connect why."""

import asyncio
from datetime import timedelta

import grpc
import pytest
from cryptography.hazmat.primitives.asymmetric import mldsa
from structlog.testing import capture_logs

from basics.eventually import eventually
from foreign_keys.classical_chains import WEAKENED, sign_chain
from foreign_keys.issuers import Issuer, login_node
from one_node.local_node import ALICE
from qkms import tls
from qkms.addresses import split_address
from qkms.pki.algorithms import ML_DSA, P256
from qkms.pki.authority import Subject
from qkms.pki.chains import to_pem
from qkms.pki.development import DevelopmentPki
from qkms.pki.leaf import private_pem
from qkms.tls.adapter import AdaptedContext
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_client import AsyncClient, Login, Profile, errors
from qkms_client.transport.identity import renewal
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import TrustDomain

pytestmark = pytest.mark.node

SUBJECT = Subject(ALICE.uri, ALICE.common_name)


@pytest.fixture
async def site(tmp_path, request):
    DevelopmentPki(tmp_path / "pki", algorithm=ML_DSA)
    foreign = TrustDomain(name="other.example", ca=DevelopmentPki(tmp_path / "other", "other").certificate_path)
    async with login_node(tmp_path, trust_domains=(foreign,) * getattr(request, "param", 0)) as started:
        yield started


async def call(node, address, certificate, key):
    credentials = grpc.ssl_channel_credentials(node.config.tls.ca.read_bytes(), key, certificate)
    async with grpc.aio.secure_channel(address, credentials) as channel:
        await crypto_pb2_grpc.CryptoServiceStub(channel).RandomBytes(
            crypto_pb2.RandomBytesRequest(length=1), timeout=patient(10)
        )


@pytest.mark.parametrize("site", [0, 1], ids=["alone", "with a trust domain"], indirect=True)
async def test_both_ports_refuse_a_classical_key(site):
    node = site.node
    root = node.authority.authority
    for address, reason in ((node.address, "has a classical key"), (node.config.rpc.crypto_listen, "UNAVAILABLE")):
        await call(node, address, *sign_chain(root, SUBJECT, [ML_DSA, ML_DSA]))
        for algorithms in WEAKENED.values():
            with pytest.raises(grpc.aio.AioRpcError, match=reason):
                await call(node, address, *sign_chain(root, SUBJECT, algorithms))


@pytest.mark.parametrize("kind", [mldsa.MLDSA44PrivateKey, mldsa.MLDSA87PrivateKey])
async def test_a_client_may_have_another_size_of_key(site, kind):
    key = kind.generate()
    certificate = site.node.authority.authority.sign(key.public_key(), SUBJECT, timedelta(days=1))
    await call(site.node, site.node.address, to_pem([certificate]), private_pem(key))


async def test_a_classical_renewal_or_login_is_refused_for_good(site, monkeypatch):
    monkeypatch.setattr("qkms.pki.renewal.algorithm_of_renewal", lambda *_: P256)
    with pytest.raises(errors.QkmsError, match=r"^CSR_REFUSED: .*signs only ML-DSA"):
        await asyncio.to_thread(renewal.renew, site.node.profile())
    issuer = Issuer()
    await site.admin.create_issuer("ci", **issuer.settings())
    with pytest.raises(grpc.aio.AioRpcError, match=r"(?s)INVALID_ARGUMENT.*signs only ML-DSA"):
        await site.log_in(issuer.token())


@pytest.mark.parametrize(
    ("module", "old", "needed"),
    [("grpc", "1.85.1", "grpcio>=1.86.1"), ("cryptography", "48.0.0", "cryptography>=49")],
)
async def test_the_sdk_names_the_library_to_install(site, monkeypatch, tmp_path, module, old, needed):
    monkeypatch.setattr(f"{module}.__version__", old)
    profile = site.node.profile()
    (tmp_path / "token").write_text(Issuer().token())
    login = Login([site.node.config.enrol.listen], token_file=tmp_path / "token")
    for each in (profile, Profile(ca=profile.ca, login=login)):
        async with AsyncClient(each) as client:
            with pytest.raises(errors.QkmsError, match=f"pip install -U '{needed}'") as refused:
                await client.random_bytes(1)
        assert "another certificate" not in str(refused.value)
    with pytest.raises(errors.ProfileInvalid, match=needed):
        renewal.renew(profile)


async def test_the_log_explains_the_handshake_of_a_client_without_ml_dsa(site):
    context = tls.unverified_context()
    context.openssl.set_max_proto_version(tls.SSL.TLS1_2_VERSION)
    address = split_address(site.node.config.rpc.crypto_listen)
    with capture_logs() as logs:
        with pytest.raises((tls.TlsError, ConnectionError)):
            await asyncio.open_connection(*address, ssl=AdaptedContext(lambda: context))

        async def is_explained():
            return any("certificate is ML-DSA" in each.get("reason", "") for each in logs)

        await eventually(is_explained)
