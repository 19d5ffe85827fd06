"""`rpc.listen` refuses the weak certificates that the other listeners refuse, or its status warns of them."""

import time
from functools import partial

import grpc.aio
import pytest

from basics.grpc_errors import draw
from foreign_keys.openssl_pki import CA, OpensslPki, rsa_key
from one_node import local_node
from one_node.inherited_settings import render as render
from qkms.pki.development import DevelopmentPki
from qkms.tls import Chain
from qkms_client import AsyncClient, CertificateSelector
from qkms_node.access import weak_certificates
from qkms_node.config.node import load
from qkms_node.config.sections import TlsSection
from qkms_node.ledger.certificates.records import CertificateId
from qkms_node.setup.bootstrap import ClusterSpec, InitialNode, bootstrap_cluster

pytestmark = [pytest.mark.node, pytest.mark.slow]

PSS = ["-sha1", "-sigopt", "rsa_padding_mode:pss"]


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    """The file of the root, which is itself signed with SHA-1, and the clients by their weakness."""
    pki = OpensslPki(tmp_path_factory.mktemp("weak"))
    root = pki.make("root", None, CA, key=rsa_key(2048), options=["-sha1"])
    small, hashed = pki.make("small", root, CA, key=rsa_key(1024)), pki.make("hashed", root, CA, options=["-sha1"])
    return root.certificate, {
        "": pki.make("strong", root),
        "has an RSA key of 1024 bits": pki.make("a", root, key=rsa_key(1024)),
        "is signed with SHA-1": pki.make("b", root, options=["-sha1"]),
        "has a CA that has an RSA key of 1024 bits": pki.with_chain(pki.make("c", small), small),
        "has a CA that is signed with SHA-1": pki.with_chain(pki.make("d", hashed), hashed),
    }


async def call(node, pair, address):
    files = node.config.tls.ca, pair.private_key, pair.certificate
    credentials = grpc.ssl_channel_credentials(*(each.read_bytes() for each in files))
    async with grpc.aio.secure_channel(address, credentials) as channel:
        return await draw(channel)


@pytest.mark.parametrize("refuses", [True, False])
async def test_weak_certificates_are_refused_or_reported(tmp_path, monkeypatch, made, refuses):
    root, clients = made
    with DevelopmentPki(tmp_path / "pki").certificate_path.open("ab") as trusted:
        trusted.write(root.read_bytes())
    if not refuses:
        monkeypatch.setattr(local_node, "TlsSection", partial(TlsSection, refuse_weak_certificates=False))
    async with local_node.local_node(tmp_path) as node, AsyncClient(node.profile()) as admin:
        await node.node.wait_root()
        for weakness, pair in clients.items():
            assert (await call(node, pair, node.config.rpc.crypto_listen) == "ok") == (not weakness)
            expected = f"your certificate {weakness}" if refuses and weakness else "ok"
            assert expected in await call(node, pair, node.config.rpc.listen)
            warned = [each for each in (await admin.status()).warnings if "weak" in each]
            assert [weakness in each for each in warned] == [True] * bool(weakness and not refuses)
            await admin.revoke_certificates(CertificateSelector(serial=f"0x{pair.parsed.serial}"))


def test_warning_ends_a_day_after_the_last_call(tmp_path, monkeypatch):
    pki = OpensslPki(tmp_path)
    root = pki.make("root", None, CA, key=rsa_key(2048))
    chain = Chain((pki.make("a", root, options=PSS).parsed.der, root.parsed.der), float("inf"))
    weak = weak_certificates.WeakCertificates()
    certificate = CertificateId("f", "01", "a", 1, ())
    now_s = time.time()
    assert weak.admit(certificate, chain) == ""
    monkeypatch.setattr(time, "time", lambda: now_s + 2 * weak_certificates.REMEMBERED_S)
    assert weak.list_warnings(lambda _: False) == []
    weak.note_call(certificate)
    assert "that of a is signed with SHA-1" in weak.list_warnings(lambda _: False)[0]


def test_new_cluster_refuses_them(tmp_path):
    bootstrap_cluster(tmp_path / "new", ClusterSpec("example", [InitialNode("node-1", "127.0.0.1")], "example"))
    assert load(tmp_path / "new/node-1/node.toml").tls.refuse_weak_certificates


@pytest.mark.parametrize("tls", [{"refuse_weak_certificates": False}, {}])
def test_joining_node_follows_its_cluster(render, tls):
    config, _ = render({"seal": {"mode": "peers"}, "tls": tls}, sent={"replaces": ""})
    assert config.tls.refuse_weak_certificates == (not tls)


def test_only_the_most_recent_weak_certificates_are_remembered(made, monkeypatch):
    monkeypatch.setattr(weak_certificates, "MAX_REMEMBERED", 2)
    chain = Chain((made[1]["has an RSA key of 1024 bits"].parsed.der,), float("inf"))
    weak = weak_certificates.WeakCertificates()
    for name in "abc":
        weak.admit(CertificateId(name, "01", name, 1, ()), chain)
    [warning] = weak.list_warnings(lambda _: False)
    assert [f"that of {name} " in warning for name in "abc"] == [False, True, True]
