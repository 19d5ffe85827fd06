"""Keys of the cluster sign in the builders of `cryptography`, and OpenSSL accepts the results."""

import copy
import pickle
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from hashlib import sha256

import pytest
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, mldsa
from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP, PSS, PKCS1v15
from cryptography.hazmat.primitives.asymmetric.utils import Prehashed
from cryptography.hazmat.primitives.hashes import SHA1, SHA3_256, SHA256, SHA384, SHA512
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, pkcs7
from cryptography.x509 import ocsp
from cryptography.x509.verification import PolicyBuilder, Store

from basics.unique_keys import create_key
from qkms_client import errors as e
from qkms_client.key_objects import load_private_key
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from sdk_rigs.adapter_guides import load_guide

pytestmark = [pytest.mark.node, pytest.mark.slow]

NOW = datetime.now(UTC) - timedelta(minutes=5)
LATER = NOW + timedelta(days=1)
CA = x509.Name.from_rfc4514_string("CN=ca")
PS256 = PSS(MGF1(SHA256()), PSS.DIGEST_LENGTH)
LARGE = bytes(70_000)


@pytest.fixture(scope="module")
def keys(kms):
    algorithms = ("ECDSA_P256_SHA256", "ED25519", "RSA_2048", "RSA_3072_PSS_SHA256", "ML_DSA_65")
    return {algorithm: load_private_key(kms, create_key(kms, algorithm)) for algorithm in algorithms}


def start_certificate(name, public):
    builder = x509.CertificateBuilder(None, name, public, x509.random_serial_number())
    return builder.not_valid_before(NOW).not_valid_after(LATER)


def start_leaf():
    public = ec.generate_private_key(ec.SECP256R1()).public_key()
    return start_certificate(x509.Name.from_rfc4514_string("CN=leaf"), public)


def build_ca(key, digest, **options):
    builder = start_certificate(CA, key.public_key()).issuer_name(CA)
    return builder.add_extension(x509.BasicConstraints(True, None), True).sign(key, digest, **options)


def build_crl(key, digest, serials, **options):
    revoked = [x509.RevokedCertificateBuilder(serial, NOW.replace(tzinfo=None)).build() for serial in serials]
    builder = x509.CertificateRevocationListBuilder(CA, revoked_certificates=revoked)
    return builder.last_update(NOW).next_update(LATER).sign(key, digest, **options)


def run_openssl(folder, command, **files):
    for name, content in files.items():
        (folder / name).write_bytes(content if isinstance(content, bytes) else content.public_bytes(Encoding.PEM))
    done = subprocess.run(["openssl", *command.split()], cwd=folder, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    ("algorithm", "digest", "padding"),
    [
        ("ECDSA_P256_SHA256", SHA256(), None),
        ("ECDSA_P384_SHA384", SHA256(), None),
        ("ECDSA_P256_SHA256", SHA512(), None),
        ("ECDSA_P521_SHA512", SHA512(), None),
        ("ED25519", None, None),
        ("RSA_2048", SHA256(), None),
        ("RSA_2048", SHA384(), PSS(MGF1(SHA384()), PSS.MAX_LENGTH)),
        ("RSA_3072_PSS_SHA256", SHA256(), PS256),
    ],
)
def test_openssl_accepts_certificates_requests_and_crls(kms, tmp_path, algorithm, digest, padding):
    key = load_private_key(kms, create_key(kms, algorithm))
    ca = build_ca(key, digest, rsa_padding=padding)
    good, revoked = (start_leaf().issuer_name(CA).sign(key, digest, rsa_padding=padding) for _ in range(2))
    others = [x509.random_serial_number() for _ in range(1_600 if algorithm == "ED25519" else 2_000)]
    crl = build_crl(key, digest, [*others, revoked.serial_number], rsa_padding=padding)
    assert len(crl.tbs_certlist_bytes) > 65_536 or algorithm == "ED25519"
    command = "verify -check_ss_sig -CAfile ca -CRLfile crl -crl_check leaf"
    assert run_openssl(tmp_path, command, ca=ca, crl=crl, leaf=good) == "leaf: OK\n"
    assert "certificate revoked" in run_openssl(tmp_path, command, leaf=revoked)
    request = x509.CertificateSigningRequestBuilder(CA).sign(key, digest, rsa_padding=padding)
    assert "verify OK" in run_openssl(tmp_path, "req -verify -noout -in csr", csr=request)


@pytest.mark.parametrize("algorithm", ["ECDSA_P256_SHA256", "RSA_2048", "ED25519"])
def test_openssl_accepts_ocsp_responses(keys, tmp_path, algorithm):
    key = keys[algorithm]
    digest = None if algorithm == "ED25519" else SHA256()
    ca = build_ca(key, digest)
    leaf = start_leaf().issuer_name(CA).sign(key, digest)
    builder = ocsp.OCSPResponseBuilder().responder_id(ocsp.OCSPResponderEncoding.HASH, ca)
    builder = builder.add_response(leaf, ca, SHA256(), ocsp.OCSPCertStatus.GOOD, NOW, LATER, None, None)
    response = builder.sign(key, digest).public_bytes(Encoding.DER)
    command = "ocsp -respin response -CAfile ca -issuer ca -sha256 -cert leaf -no_nonce"
    output = run_openssl(tmp_path, command, response=response, ca=ca, leaf=leaf)
    assert "Response verify OK" in output
    assert "leaf: good" in output


@pytest.mark.parametrize("algorithm", ["ECDSA_P256_SHA256", "RSA_2048"])
def test_openssl_accepts_pkcs7(keys, tmp_path, algorithm):
    ca = build_ca(keys[algorithm], SHA256())
    builder = pkcs7.PKCS7SignatureBuilder(LARGE).add_signer(ca, keys[algorithm], SHA256())
    signed = builder.sign(Encoding.DER, [pkcs7.PKCS7Options.Binary])
    command = "cms -verify -binary -inform DER -in signed -CAfile ca -out content"
    assert "Verification successful" in run_openssl(tmp_path, command, signed=signed, ca=ca)


@pytest.mark.parametrize("size", [44, 65, 87])
def test_mldsa_signs_certificates_and_large_messages(kms, size):
    key = load_private_key(kms, create_key(kms, f"ML_DSA_{size}"))
    assert isinstance(key, getattr(mldsa, f"MLDSA{size}PrivateKey"))
    start_leaf().issuer_name(CA).sign(key, None).verify_directly_issued_by(build_ca(key, None))
    key.public_key().verify(key.sign(LARGE, b"context"), LARGE, b"context")
    key.public_key().verify_mu(key.sign_mu(bytes(64)), bytes(64))


def test_ca_of_the_guide_signs_for_its_certificate_after_rotations(tmp_path):
    allowed = ("crypto.sign", "crypto.public_key", "keys.get")
    rules = [
        Rule(principals=("*/operator",), actions=("*",), keys=("*",)),
        Rule(principals=("*/ca",), actions=allowed, keys=("*",)),
    ]
    with (
        MemoryServer(rules, timeout_s=patient(15)) as server,
        server.client("operator") as operator,
        server.client("ca") as kms,
    ):
        guide = load_guide("signing.md", kms, tmp_path)
        operator.create_key("ca", algorithm="ECDSA_P384_SHA384", allow_older_versions=True)
        authorities = []
        for _ in range(3):
            authorities.append(guide["create_root"]())
            operator.rotate_key("ca")
        host = x509.DNSName("shop.example")
        names = x509.SubjectAlternativeName([host])
        for ca in authorities:
            leaf = guide["issue_certificate"](ca, start_leaf().add_extension(names, critical=False))
            assert run_openssl(tmp_path, "verify -x509_strict -CAfile ca leaf", ca=ca, leaf=leaf) == "leaf: OK\n"
            PolicyBuilder().store(Store([ca])).build_server_verifier(host).verify(leaf, [])
        assert load_private_key(kms, "ca", matching=authorities[1].public_key()).kid == "ca/2"
        operator.compromise_version("ca", 1, reason="test")
        with pytest.raises(e.VersionNotFound, match="no usable version of keys/ca"):
            guide["issue_certificate"](authorities[0], start_leaf())


def test_superseded_version_does_not_sign_without_the_setting(kms):
    name = create_key(kms, "ED25519")
    key = load_private_key(kms, name)
    kms.rotate_key(name)
    with pytest.raises(e.VersionConflict):
        key.sign(b"message")


@pytest.mark.parametrize(
    ("algorithm", "method", "arguments"),
    [
        ("ED25519", "sign", ()),
        ("ECDSA_P256_SHA256", "sign", (ec.ECDSA(SHA256()),)),
        ("RSA_2048", "sign", (PKCS1v15(), SHA256())),
        *((f"ML_DSA_{size}", method, ()) for size in (44, 65, 87) for method in ("sign", "sign_mu")),
    ],
)
def test_signature_by_other_material_is_never_returned(kms, monkeypatch, algorithm, method, arguments):
    key = load_private_key(kms, create_key(kms, algorithm))
    other = create_key(kms, algorithm)
    sign = kms.sign
    monkeypatch.setattr(kms, "sign", lambda name, *rest, **options: sign(other, *rest, **options))
    with pytest.raises(e.VersionConflict, match="load it again"):
        getattr(key, method)(bytes(64), *arguments)


@pytest.mark.parametrize(
    ("algorithm", "arguments", "text"),
    [
        ("ECDSA_P256_SHA256", (b"", ec.ECDSA(SHA1())), "SHA1"),  # noqa: S303
        ("ECDSA_P256_SHA256", (bytes(32), ec.ECDSA(Prehashed(SHA3_256()))), "SHA3_256"),
        ("ECDSA_P256_SHA256", (b"", ec.ECDSA(SHA256(), deterministic_signing=True)), "deterministically"),
        ("RSA_2048", (b"", PSS(MGF1(SHA512()), 32), SHA256()), "same hash"),
        ("RSA_2048", (b"", PKCS1v15(), None), "NoneType"),
        ("RSA_3072_PSS_SHA256", (b"", PKCS1v15(), SHA256()), "RSA_2048"),
        ("RSA_3072_PSS_SHA256", (b"", PSS(MGF1(SHA256()), PSS.MAX_LENGTH), SHA256()), "DIGEST_LENGTH"),
        ("RSA_3072_PSS_SHA256", (b"", PSS(MGF1(SHA384()), PSS.DIGEST_LENGTH), SHA384()), "DIGEST_LENGTH"),
        ("ED25519", (LARGE,), "70000 bytes"),
    ],
)
def test_what_the_key_cannot_do_is_refused(keys, algorithm, arguments, text):
    with pytest.raises(UnsupportedAlgorithm, match=text):
        keys[algorithm].sign(*arguments)


def test_prehashed_digest_and_empty_salt(keys):
    key = keys["RSA_2048"]
    padding = PSS(MGF1(SHA256()), 0)
    signature = key.sign(sha256(b"message").digest(), padding, Prehashed(SHA256()))
    key.public_key().verify(signature, b"message", padding, SHA256())
    with pytest.raises(ValueError, match="the digest is 7 bytes"):
        key.sign(b"message", padding, Prehashed(SHA256()))


def test_rsa_decrypts_with_its_version_after_a_rotation(kms):
    name = create_key(kms, "RSA_2048")
    padding = OAEP(MGF1(SHA256()), SHA256(), None)
    key = load_private_key(kms, name)
    ciphertext = key.public_key().encrypt(b"secret", padding)
    kms.rotate_key(name)
    assert key.decrypt(ciphertext, padding) == b"secret"
    with pytest.raises(ValueError, match="Decryption failed"):
        key.decrypt(bytes(256), padding)
    for other in (PKCS1v15(), OAEP(MGF1(SHA256()), SHA256(), b"label"), OAEP(MGF1(SHA512()), SHA256(), None)):
        with pytest.raises(UnsupportedAlgorithm, match="use OAEP"):
            key.decrypt(ciphertext, other)


def test_keys_are_copied_but_never_serialized(keys):
    for algorithm, key in keys.items():
        assert repr(key) == f"<PrivateKey {key.kid} {algorithm}>"
        assert copy.deepcopy(key) is copy.copy(key) is key
        with pytest.raises(TypeError, match="stays in the cluster"):
            key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        with pytest.raises(TypeError, match="stays in the cluster"):
            key.private_numbers()
        with pytest.raises(TypeError, match="stays in the cluster"):
            pickle.dumps(key)


async def test_wrong_arguments_are_named(kms, server, keys):
    with pytest.raises(e.AlgorithmUnsuitable, match="only ECDSA"):
        load_private_key(kms, create_key(kms, "ML_KEM_768"))
    with pytest.raises(ValueError, match="either version or matching"):
        load_private_key(kms, "ca", version=1, matching=keys["ED25519"].public_key())
    with pytest.raises(TypeError, match="matching must be"):
        load_private_key(kms, "ca", matching=b"-----BEGIN")
    async with server.async_client("shop") as other:
        with pytest.raises(TypeError, match="kms must be Client, not AsyncClient"):
            load_private_key(other, "ca")


def test_the_client_imports_no_adapter():
    code = "import sys; from qkms_client import Client; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert not {"sqlalchemy", "jwt", "qkms_client.key_objects"} & set(loaded.split())
