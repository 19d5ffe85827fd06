"""Keys with an uncommon AlgorithmIdentifier are imported like others, or refused with the reason."""

import base64
import secrets
import subprocess

import pytest
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_der_private_key,
)

from qkms.crypto import der
from qkms_node.keys.encodings.pkcs8 import PrivateKeyInfo
from qkms_node.keys.errors import MaterialRejected
from qkms_node.keys.hierarchy.importing import decode_material, encode_material

PSS = ("-algorithm", "RSA-PSS", "-pkeyopt", "rsa_keygen_bits:3072")
SHA256 = ("-pkeyopt", "rsa_pss_keygen_md:sha256")
MASK = ("-pkeyopt", "rsa_pss_keygen_mgf1_md:sha256")
P256 = ("-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-pkeyopt", "ec_param_enc:explicit")


def openssl(*arguments: str) -> bytes:
    return subprocess.run(["openssl", *arguments], capture_output=True, check=True).stdout


def made(*options: str) -> bytes:
    # Not in DER, because openssl would write an elliptic curve key as SEC 1.
    lines = openssl("genpkey", *options).splitlines()
    assert lines[0] == b"-----BEGIN PRIVATE KEY-----"
    return base64.b64decode(b"".join(lines[1:-1]))


def taken(algorithm: str, outside: bytes) -> bytes:
    with decode_material(algorithm, outside, secrets.token_bytes) as material:
        return encode_material(algorithm, material)


def refusal(algorithm: str, outside: bytes) -> str:
    with pytest.raises(MaterialRejected) as refused:
        taken(algorithm, outside)
    return str(refused.value)


@pytest.fixture(scope="module")
def signing() -> PrivateKeyInfo:
    """An RSA key restricted to PSS, without parameters."""
    return PrivateKeyInfo.from_bytes(made(*PSS))


def restricted(key: PrivateKeyInfo, *parameters: bytes) -> bytes:
    """The same key with RSASSA-PSS-params."""
    kind, _ = der.first(der.whole(key.algorithm, der.SEQUENCE), der.OBJECT_IDENTIFIER)
    content = der.tlv(der.OBJECT_IDENTIFIER, kind) + der.tlv(der.SEQUENCE, b"".join(parameters))
    return PrivateKeyInfo(der.tlv(der.SEQUENCE, content), key.private).to_bytes()


def parameters(*options: str) -> bytes:
    """The parameters that openssl writes, without the enclosing SEQUENCE."""
    algorithm = PrivateKeyInfo.from_bytes(made(*PSS, *options)).algorithm
    _, found = der.first(der.whole(algorithm, der.SEQUENCE), der.OBJECT_IDENTIFIER)
    return der.whole(found, der.SEQUENCE)


@pytest.mark.slow
def test_an_rsa_key_restricted_to_pss_is_imported_as_a_plain_one(signing: PrivateKeyInfo) -> None:
    library = load_der_private_key(signing.to_bytes(), None)
    usual = library.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    assert taken("RSA_3072_PSS_SHA256", signing.to_bytes()) == usual
    fitting = parameters(*SHA256, *MASK, "-pkeyopt", "rsa_pss_keygen_saltlen:32")
    assert taken("RSA_3072_PSS_SHA256", restricted(signing, fitting)) == usual
    assert "RSA restricted to PSS signatures, not RSA" in refusal("RSA_3072_OAEP_SHA256", signing.to_bytes())


@pytest.mark.slow
def test_unsupported_pss_parameters_are_refused(signing: PrivateKeyInfo) -> None:
    for options in (
        ("-pkeyopt", "rsa_pss_keygen_md:sha512"),
        (*SHA256, "-pkeyopt", "rsa_pss_keygen_mgf1_md:sha1"),
        (*SHA256, *MASK, "-pkeyopt", "rsa_pss_keygen_saltlen:33"),
    ):
        assert "a hash other than SHA-256 or a salt longer" in refusal(
            "RSA_3072_PSS_SHA256", restricted(signing, parameters(*options))
        )
    assert "a hash other than SHA-256" in refusal("RSA_3072_PSS_SHA256", restricted(signing))
    assert "malformed" in refusal("RSA_3072_PSS_SHA256", restricted(signing, b"\xa0\x7f"))


def test_explicit_curve_parameters_are_converted_to_a_named_curve() -> None:
    written_out = made(*P256)
    named = taken("ECDSA_P256_SHA256", written_out)
    assert len(named) < len(written_out)
    assert taken("ECDSA_P256_SHA256", named) == named
    assert "P-256, not elliptic curve P-384" in refusal("ECDSA_P384_SHA384", written_out)
    assert "unsupported elliptic curve, not Ed25519" in refusal("ED25519", written_out)


def test_altered_curve_parameters_are_refused() -> None:
    """All parameters are compared: an attacker who can choose the generator can know private keys."""
    written_out = made(*P256)
    generator = bytes.fromhex("6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296")
    prime = bytes.fromhex("ffffffff00000001000000000000000000000000ffffffffffffffffffffffff")
    for number in (generator, prime):
        assert number in written_out
        altered = written_out.replace(number, number[:-1] + bytes([number[-1] ^ 2]), 1)
        assert "explicit curve parameters are not supported" in refusal("ECDSA_P256_SHA256", altered)


def test_a_malformed_algorithm_identifier_is_refused() -> None:
    bad = PrivateKeyInfo(der.tlv(der.SEQUENCE, b"\x02\x01\x00"), b"").to_bytes()
    assert "AlgorithmIdentifier is malformed" in refusal("RSA_3072_PSS_SHA256", bad)
    assert "AlgorithmIdentifier is malformed" in refusal("ED25519", bad)
