"""Wrapped material is bound to its key and purpose, and RSA-OAEP of other tools is accepted."""

import hashlib
import pickle
from functools import cache

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.keywrap import aes_key_wrap_with_padding
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from hypothesis import given, settings
from hypothesis import strategies as st
from pqcrypto.kem import ml_kem_768

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms.crypto.wrapping import Method, WrappingPrivateKey, WrappingRejected, wrap
from qkms.errors import InvalidInput

PURPOSE = "keys/payments/imports/1"


@cache
def key(method: Method, which: str = "ours") -> WrappingPrivateKey:
    """Generated on first use; both RSA methods share one key."""
    if method is Method.RSA_OAEP_SHA256_AES_KWP:
        return WrappingPrivateKey.from_bytes(method, key(Method.RSA_OAEP_SHA256, which).to_bytes())
    return WrappingPrivateKey.generate(method)


def spki(key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey) -> bytes:
    return key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


@pytest.mark.parametrize("method", list(Method), ids=lambda m: m.name)
@settings(max_examples=10, deadline=None)
@given(material=st.binary(min_size=1, max_size=318))
def test_wrapped_material_is_unwrapped(method: Method, material: bytes) -> None:
    assert key(method).unwrap(wrap(method, key(method).public, material, PURPOSE), PURPOSE) == material


@pytest.mark.parametrize("method", list(Method), ids=lambda m: m.name)
def test_other_keys_and_altered_bytes_are_rejected(method: Method) -> None:
    wrapped = wrap(method, key(method).public, bytes(32), PURPOSE)
    with pytest.raises(WrappingRejected):
        key(method, "another").unwrap(wrapped, PURPOSE)
    for bad in (b"", wrapped[:-1], wrapped + b"x", wrapped[:-1] + bytes([wrapped[-1] ^ 1]), bytes(len(wrapped))):
        with pytest.raises(WrappingRejected) as refused:
            key(method).unwrap(bad, PURPOSE)
        assert refused.value.__cause__ is None


def test_the_post_quantum_method_binds_the_purpose() -> None:
    method = Method.MLKEM768_AES_KWP
    wrapped = wrap(method, key(method).public, bytes(32), PURPOSE)
    with pytest.raises(WrappingRejected):
        key(method).unwrap(wrapped, "keys/payments/versions/1")


def test_another_ml_kem_implementation_follows_the_documented_construction() -> None:
    method = Method.MLKEM768_AES_KWP
    public = key(method).public
    ciphertext, shared = ml_kem_768.encaps(public)
    info = labels.lp(labels.MATERIAL_WRAP, PURPOSE, hashlib.sha256(labels.lp(public, ciphertext)).digest())
    wrapped = ciphertext + aes_key_wrap_with_padding(expand(shared, info, 32), b"material of another maker")
    assert key(method).unwrap(wrapped, PURPOSE) == b"material of another maker"


@pytest.mark.parametrize("method", list(Method), ids=lambda m: m.name)
def test_private_keys_round_trip_and_do_not_leak(method: Method) -> None:
    again = WrappingPrivateKey.from_bytes(method, key(method).to_bytes())
    assert again.public == key(method).public
    assert again.method is method
    assert repr(again) == "WrappingPrivateKey(redacted)"
    with pytest.raises(TypeError):
        pickle.dumps(again)


@pytest.mark.parametrize("method", list(Method), ids=lambda m: m.name)
def test_invalid_private_keys_are_refused(method: Method) -> None:
    with pytest.raises(WrappingRejected):
        WrappingPrivateKey.from_bytes(method, b"nonsense")


def test_a_private_key_of_another_kind_is_refused() -> None:
    elliptic = ec.generate_private_key(ec.SECP256R1())
    data = elliptic.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    with pytest.raises(WrappingRejected):
        WrappingPrivateKey.from_bytes(Method.RSA_OAEP_SHA256, data)


def test_invalid_and_weak_public_keys_are_refused() -> None:
    weak = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    elliptic = ec.generate_private_key(ec.SECP256R1())
    for public in (b"", b"nonsense", spki(weak), spki(elliptic)):
        with pytest.raises(WrappingRejected):
            wrap(Method.RSA_OAEP_SHA256, public, bytes(32), PURPOSE)
    for public in (b"", bytes(1183), b"\xff" * 1184):
        with pytest.raises(WrappingRejected):
            wrap(Method.MLKEM768_AES_KWP, public, bytes(32), PURPOSE)


def test_empty_and_oversized_material_is_refused() -> None:
    with pytest.raises(InvalidInput, match="318"):
        wrap(Method.RSA_OAEP_SHA256, key(Method.RSA_OAEP_SHA256).public, bytes(319), PURPOSE)
    with pytest.raises(InvalidInput):
        wrap(Method.MLKEM768_AES_KWP, key(Method.MLKEM768_AES_KWP).public, b"", PURPOSE)
