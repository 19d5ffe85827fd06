"""Each check of a signature accepts the right one and refuses a wrong one, with every algorithm that it takes.

Sessions, audit anchors, the cluster's keys and the SDK's key objects have such tests beside their others.
"""

import hashlib
import io
import subprocess
from dataclasses import replace
from datetime import UTC, datetime

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from foreign_keys.foreign_ca import ForeignCa
from foreign_keys.signing_keys import KEYS, key
from other_servers.other_programs import program
from qkms.backups import signature as backup_signature
from qkms.issuers import jwks
from qkms.pki import algorithms
from qkms.pki.authority import CsrRefused, Subject
from qkms.pki.chains import is_issued_by, to_pem
from qkms.pki.leaf import build_name, private_pem
from qkms.pki.signing_requests import read_request
from qkms_node.access import jwts
from qkms_node.pki import csr

NODE = "spiffe://example/node/node-1"


def spoil(signed):
    """Changes a bit near the end, where certificates and requests have their signature."""
    return signed[:-10] + bytes([signed[-10] ^ 1]) + signed[-9:]


@pytest.mark.parametrize("kind", KEYS)
def test_certificates_and_backups(kind):
    ca = ForeignCa(key=key(kind))
    namesake = ForeignCa(key=key(kind, 1))
    node = ca.issue(NODE, key=key(kind, 2))
    assert is_issued_by(node.chain[0], ca.certificate)
    assert not is_issued_by(node.chain[0], namesake.certificate)

    signer = backup_signature.Signer(to_pem(node.chain), private_pem(node.key))
    right, other = (
        backup_signature.parse_signature(signer.sign(hashlib.sha256(content).digest(), 5))
        for content in (b"right", b"other")
    )
    backup_signature.verify_content(io.BytesIO(b"right"), right)
    with pytest.raises(backup_signature.BackupRejected, match="does not verify"):
        backup_signature.verify_content(io.BytesIO(b"right"), replace(right, value=other.value))
    assert backup_signature.verify_signer(right, [ca.certificate], "node-1", datetime.now(UTC)) == NODE
    with pytest.raises(backup_signature.BackupRejected, match="not from this CA"):
        backup_signature.verify_signer(right, [namesake.certificate], "node-1", datetime.now(UTC))


@pytest.mark.parametrize("kind", sorted(KEYS.keys() - {"secp256k1", "brainpool", "Ed448"}))
def test_requests_of_other_tools(kind):
    digest = hashes.SHA256() if isinstance(key(kind), ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) else None
    request = x509.CertificateSigningRequestBuilder(build_name("a")).sign(key(kind), digest)
    check_request(request.public_bytes(Encoding.DER))


@pytest.mark.parametrize("kind", ["P-256", "RSA"])
def test_requests_with_sha1(kind, tmp_path):
    (tmp_path / "key").write_bytes(private_pem(key(kind)))
    arguments = ["req", "-new", "-sha1", "-key", "key", "-subj", "/CN=a", "-outform", "DER"]
    check_request(subprocess.check_output([program("openssl"), *arguments], cwd=tmp_path))


def check_request(request):
    read_request(request, Subject(NODE, "a"))
    with pytest.raises(CsrRefused, match="its signature is wrong"):
        read_request(spoil(request), Subject(NODE, "a"))


@pytest.mark.parametrize("algorithm", algorithms.ALGORITHMS)
def test_requests_of_nodes(algorithm):
    request = csr.make_csr_for(private_pem(algorithms.generate_key(algorithm)), "example", "node-1")
    csr.check_csr(request, "example", "node-1", ())
    with pytest.raises(CsrRefused, match="not made with its own key"):
        csr.check_csr(spoil(request), "example", "node-1", ())


@pytest.mark.parametrize(
    ("kind", "algorithm"), [(kind, each) for kind, names in jwks.ALGORITHMS.items() for each in names]
)
def test_tokens_of_logins(kind, algorithm):
    trusted = jwts.KeySet([jwt.get_algorithm_by_name(algorithm).to_jwk(key(kind).public_key(), as_dict=True)])
    for signer, expected in ((key(kind), {trusted}), (key(kind, 1), set())):
        token = jwts.read_token(jwt.encode({"iss": "issuer", "exp": 60}, jwt.Key.load(signer, algorithm)), 0)
        assert jwts.find_signers(token, [trusted]) == expected
