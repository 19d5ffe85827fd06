"""Client certificates with two common names, or with the sloppy DER that OpenSSL accepts."""

import ssl
from datetime import UTC, datetime, timedelta

import grpc
import httpx
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from protocols.frontend_node import frontend_node
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from qkms_node.telemetry.files import earliest_expiry

pytestmark = pytest.mark.node

RULES = (Rule(principals=("*",), actions=("*",), keys=("*",)),)
ECDSA_WITH_SHA256 = bytes.fromhex("300a06082a8648ce3d040302")
END = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
SLOPPY = {
    "underscore in a PrintableString": (b"\x0c\x05enc_a", b"\x13\x05enc_a"),
    "Latin-1 in a T61String": (b"\x0c\x05enc_a", b"\x14\x05enc\xfca"),
    "explicit critical FALSE": (b"\x55\x1d\x13\x01\x01\xff", b"\x55\x1d\x13\x01\x01\x00"),
}


def issue(authority, path, names, change=(b"", b"")):
    """Writes a certificate and its key to `path`. `change`: bytes that are replaced before signing."""
    key = ec.generate_private_key(ec.SECP256R1())
    signer = authority.authority._key
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name) for name in names])
    issuer = authority.authority.certificate.subject
    begin = END - timedelta(days=2)
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 7, begin, END)
    proper = builder.add_extension(x509.BasicConstraints(False, None), True).sign(signer, hashes.SHA256())
    assert change[0] in proper.tbs_certificate_bytes
    signed = proper.tbs_certificate_bytes.replace(*change)
    signature = b"\0" + signer.sign(signed, ec.ECDSA(hashes.SHA256()))
    content = signed + ECDSA_WITH_SHA256 + bytes([3, len(signature)]) + signature
    pem = ssl.DER_cert_to_PEM_cert(b"\x30\x82" + len(content).to_bytes(2) + content).encode()
    path.write_bytes(pem + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return path


async def ask_vault(served, path):
    context = ssl.create_default_context(cafile=served.node.authority.certificate_path)
    context.load_cert_chain(path)
    async with httpx.AsyncClient(verify=context, timeout=patient(10), trust_env=False) as client:
        return (await client.post(served.url("vault", "v1/transit/random"))).status_code


async def test_sloppy_certificates_are_accepted_and_monitored(tmp_path):
    async with frontend_node(tmp_path, RULES) as served:
        for case, change in SLOPPY.items():
            path = issue(served.node.authority, tmp_path / "client.pem", ["enc_a"], change)
            assert (await ask_vault(served, path), earliest_expiry(path)) == (200, END), case


async def test_only_grpc_takes_the_first_of_two_common_names(tmp_path):
    async with frontend_node(tmp_path, RULES) as served:
        path = issue(served.node.authority, tmp_path / "client.pem", ["admin", "enc-a"])
        assert await ask_vault(served, path) == 403
        pem = path.read_bytes()
        shown = grpc.ssl_channel_credentials(served.node.authority.certificate_path.read_bytes(), pem, pem)
        async with grpc.aio.secure_channel(served.node.config.rpc.crypto_listen, shown) as channel:
            asked = crypto_pb2.RandomBytesRequest(length=1)
            assert (await crypto_pb2_grpc.CryptoServiceStub(channel).RandomBytes(asked, timeout=patient(10))).data
