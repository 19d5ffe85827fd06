"""Hash, padding and salt per request, checked with the `openssl` command; and the wrap of Vault's HMAC keys."""

import hashlib
import secrets
import subprocess
from functools import cache

import pytest

from qkms_node.keys.algorithms import SIGNATURES
from qkms_node.keys.errors import InputRefused, WrapRejected
from qkms_node.keys.origin import unwrap_hmac_key, wrap_hmac_key
from qkms_node.keys.schemes.hashes import HASHES
from qkms_node.keys.schemes.scheme import AUTO_SALT, SignatureOptions
from qkms_node.keys.secret import VersionSecret

MESSAGE = b"attack at dawn"


@cache
def material_of(algorithm):
    return SIGNATURES[algorithm].draw(secrets.token_bytes)


def sign(algorithm, message=MESSAGE, **options):
    scheme = SIGNATURES[algorithm]
    chosen = SignatureOptions(**options)
    scheme.check(message, chosen)
    return scheme.sign(material_of(algorithm), message, chosen)


def verify(algorithm, signature, message=MESSAGE, **options):
    scheme = SIGNATURES[algorithm]
    return scheme.verify(
        scheme.public_key(material_of(algorithm)), message, signature, SignatureOptions(**options)
    )


@pytest.fixture
def openssl_verifies(tmp_path):
    def run(algorithm, signature, digest, *options):
        (tmp_path / "key").write_bytes(SIGNATURES[algorithm].public_key(material_of(algorithm)))
        (tmp_path / "signature").write_bytes(signature)
        command = ["openssl", "pkeyutl", "-verify", "-pubin", "-inkey", "key", "-sigfile", "signature"]
        command += [word for option in options for word in ("-pkeyopt", option)]
        return (
            subprocess.run(command, input=digest, cwd=tmp_path, capture_output=True, check=False).returncode == 0
        )

    return run


@pytest.mark.parametrize("hash_name", HASHES)
@pytest.mark.parametrize(
    ("algorithm", "options", "theirs"),
    [
        ("ECDSA_P256_SHA256", {}, []),
        ("ECDSA_P521_SHA512", {}, []),
        ("RSA_2048", {"padding": "pkcs1v15"}, []),
        ("RSA_2048", {}, ["rsa_padding_mode:pss", "rsa_pss_saltlen:digest"]),
        ("RSA_2048", {"salt": AUTO_SALT}, ["rsa_padding_mode:pss", "rsa_pss_saltlen:max"]),
        ("RSA_2048", {"salt": 7}, ["rsa_padding_mode:pss", "rsa_pss_saltlen:7"]),
    ],
)
def test_every_hash_signs_messages_and_digests(openssl_verifies, algorithm, options, theirs, hash_name):
    name = HASHES[hash_name].name
    digest = hashlib.new(name, MESSAGE).digest()
    options = {**options, "hash_name": hash_name}
    for signature in (sign(algorithm, **options), sign(algorithm, digest, digested=True, **options)):
        assert openssl_verifies(algorithm, signature, digest, f"digest:{name}", *theirs)
        assert verify(algorithm, signature, **options)
        assert verify(algorithm, signature, digest, digested=True, **options)
        assert not verify(algorithm, signature, b"other", **options)


@pytest.mark.parametrize("size", [1, 20, 36, 64])
@pytest.mark.parametrize(("algorithm", "padding"), [("ECDSA_P384_SHA384", ""), ("RSA_2048", "pkcs1v15")])
def test_digest_of_an_unnamed_hash(openssl_verifies, algorithm, padding, size):
    digest = b"\x07" * size
    options = {"digested": True, "hash_name": "none", "padding": padding}
    signature = sign(algorithm, digest, **options)
    assert openssl_verifies(algorithm, signature, digest)
    assert verify(algorithm, signature, digest, **options)
    assert not verify(algorithm, signature, b"\x08" * size, **options)
    assert not verify(algorithm, bytes(len(signature)), digest, **options)


@pytest.mark.parametrize(("algorithm", "by_default"), [("RSA_2048", True), ("RSA_3072_PSS_SHA256", False)])
def test_named_salt_is_enforced(algorithm, by_default):
    signature = sign(algorithm, salt=20)
    assert [verify(algorithm, signature, salt=salt) for salt in (20, 21, AUTO_SALT)] == [True, False, True]
    assert verify(algorithm, signature) is by_default
    assert not verify(algorithm, signature, padding="pkcs1v15")


@pytest.mark.parametrize(
    ("algorithm", "options", "field"),
    [
        ("ED25519", {"hash_name": "sha2-256"}, "hash_algorithm"),
        ("ECDSA_P256_SHA256", {"hash_name": "md5"}, "hash_algorithm"),
        ("ECDSA_P256_SHA256", {"hash_name": "none"}, "hash_algorithm"),
        ("ECDSA_P256_SHA256", {"padding": "pss"}, "padding"),
        ("ECDSA_P256_SHA256", {"salt": 0}, "padding"),
        ("RSA_2048", {"padding": "x931"}, "padding"),
        ("RSA_2048", {"padding": "pkcs1v15", "salt": 32}, "salt_length"),
        ("RSA_2048", {"salt": 223}, "salt_length"),
        ("RSA_2048", {"salt": -2}, "salt_length"),
        ("RSA_2048", {"digested": True, "hash_name": "none"}, "hash_algorithm"),
        ("RSA_2048", {"digested": True, "hash_name": "sha1"}, "digest"),
    ],
)
def test_unsuitable_options_are_refused(algorithm, options, field):
    with pytest.raises(InputRefused) as refused:
        sign(algorithm, **options)
    assert refused.value.field == field


def test_wrapped_hmac_key_needs_its_material():
    material = VersionSecret(bytes(range(32)))
    other = VersionSecret(bytes(range(1, 33)))
    key = b"k" * 32
    wrapped = wrap_hmac_key(material, key)
    stored = "f912585a5c1589b8c82ae0a670e5f3ead56c9efadb0b19a8b95aadb05c27c4bcf5c3f76699aecaebf5134252f376de4f"
    assert wrapped.hex() == stored, "ledgers store this format"
    assert unwrap_hmac_key(material, wrapped) == key
    for secret, data in ((other, wrapped), (material, wrapped[:-1]), (material, b"")):
        with pytest.raises(WrapRejected):
            unwrap_hmac_key(secret, data)
