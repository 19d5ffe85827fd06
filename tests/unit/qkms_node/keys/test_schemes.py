"""Arbitrary bytes instead of a signature, MAC or ciphertext give a result or a defined error, never a crash."""

import copy
import hmac
from contextlib import suppress
from secrets import token_bytes

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from qkms.crypto.labels import CHECK_VALUE, lp
from qkms.errors import CiphertextMalformed, CiphertextRejected
from qkms_node.keys.algorithms import ALGORITHMS, KEMS, MACS, PUBLIC_KEY_ENCRYPTION, SIGNATURES, WITH_PUBLIC_KEY
from qkms_node.keys.errors import InputRefused, PlaintextTooLong
from qkms_node.keys.hierarchy.version import (
    CHECK_KEY_INPUT,
    VersionBinding,
    check_value,
    unwrap_version,
    wrap_version,
)
from qkms_node.keys.schemes.rsa import RsaOaep, RsaPss
from qkms_node.keys.schemes.scheme import Scheme, SignatureOptions
from qkms_node.keys.secret import KeyEncryptionKey, VersionSecret

ANY = st.binary(max_size=600)
FEW = settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
_drawn: dict[str, VersionSecret] = {}


def material_of(algorithm: str) -> VersionSecret:
    """One key per algorithm; the two RSA purposes share one, which a node never does."""
    name = algorithm.replace("OAEP", "PSS").replace("4096", "3072")
    if name not in _drawn:
        _drawn[name] = ALGORITHMS[name].draw(token_bytes)
    return _drawn[name]


def scheme_of(algorithm: str) -> Scheme:
    """The scheme of an algorithm; uses RSA with 3072 bits for both sizes."""
    if algorithm.startswith("RSA"):
        return RsaPss(3072) if "PSS" in algorithm else RsaOaep(3072)
    return ALGORITHMS[algorithm]


@pytest.mark.parametrize("algorithm", sorted(ALGORITHMS))
def test_wrapped_material_keeps_its_public_half(algorithm: str) -> None:
    scheme = scheme_of(algorithm)
    material = material_of(algorithm)
    kek = KeyEncryptionKey(b"k" * 32)
    bound = VersionBinding("orders", 3, algorithm, 7)
    wrapped = wrap_version(kek, material, bound, bytes(12))
    opened = unwrap_version(kek, wrapped, bound)
    assert len(wrapped) == len(material.reveal()) + 28
    assert opened.reveal() == material.reveal()
    public = scheme.public_key(material)
    assert scheme.public_key(opened) == public
    assert bool(public) == (algorithm in WITH_PUBLIC_KEY)
    assert check_value(opened, "orders", 3, public) == check_value(material, "orders", 3, public)
    other = ALGORITHMS["ED25519"].draw(token_bytes)
    assert check_value(other, "orders", 3, public) != check_value(material, "orders", 3, public)


@pytest.mark.parametrize("algorithm", sorted(name for name in ALGORITHMS if "RSA" not in name))
def test_every_generated_key_is_different(algorithm: str) -> None:
    scheme = ALGORITHMS[algorithm]
    one, other = scheme.draw(token_bytes), scheme.draw(token_bytes)
    assert one.reveal() != other.reveal()
    assert type(one) is VersionSecret
    with pytest.raises(TypeError):
        copy.copy(one)


@pytest.mark.parametrize("algorithm", sorted(SIGNATURES))
@FEW
@given(signature=ANY, message=ANY)
def test_arbitrary_bytes_are_no_valid_signature(algorithm: str, signature: bytes, message: bytes) -> None:
    public = SIGNATURES[algorithm].public_key(material_of(algorithm))
    assert not SIGNATURES[algorithm].verify(public, message, signature, SignatureOptions())
    if SIGNATURES[algorithm].has_raw:
        assert not SIGNATURES[algorithm].verify(public, message, signature, SignatureOptions(raw=True))


@pytest.mark.parametrize("algorithm", sorted(MACS))
@FEW
@given(mac=ANY, data=ANY)
def test_arbitrary_bytes_are_no_valid_mac(algorithm: str, mac: bytes, data: bytes) -> None:
    assert not MACS[algorithm].verify(material_of(algorithm), data, mac)


def test_the_mac_behind_check_values_is_refused() -> None:
    material = material_of("HMAC_SHA256")
    secret = hmac.digest(material.reveal(), CHECK_KEY_INPUT, "sha256")
    whole = hmac.digest(secret, lp(CHECK_VALUE, "payments", 1), "sha256")
    assert whole.startswith(check_value(material, "payments", 1))
    with pytest.raises(InputRefused, match="check value"):
        MACS["HMAC_SHA256"].mac(material, CHECK_KEY_INPUT)
    assert MACS["HMAC_SHA256"].mac(material, CHECK_KEY_INPUT + b"\0")


@pytest.mark.parametrize("algorithm", sorted(KEMS))
@FEW
@given(ciphertext=st.one_of(ANY, st.integers(1088, 1568).map(bytes), st.binary(min_size=1120, max_size=1120)))
def test_decapsulating_arbitrary_bytes_gives_32_bytes_or_an_error(algorithm: str, ciphertext: bytes) -> None:
    with suppress(CiphertextMalformed, CiphertextRejected):
        assert len(KEMS[algorithm].decapsulate(material_of(algorithm), ciphertext)) == 32


@FEW
@given(ciphertext=st.one_of(ANY, st.binary(min_size=384, max_size=384)))
def test_invalid_oaep_ciphertexts_all_get_the_same_error(ciphertext: bytes) -> None:
    with pytest.raises((CiphertextMalformed, CiphertextRejected)) as caught:
        RsaOaep(3072).decrypt(material_of("RSA_3072_OAEP_SHA256"), ciphertext)
    if len(ciphertext) == 384:
        assert str(caught.value) == "the ciphertext cannot be decrypted"
        assert caught.value.__cause__ is None


def test_an_oversized_oaep_plaintext_is_refused_with_the_limit() -> None:
    scheme = PUBLIC_KEY_ENCRYPTION["RSA_3072_OAEP_SHA256"]
    material = material_of("RSA_3072_OAEP_SHA256")
    public = scheme.public_key(material)
    for plaintext in (b"", bytes(318)):
        assert scheme.decrypt(material, scheme.encrypt(public, plaintext)) == plaintext
    with pytest.raises(PlaintextTooLong, match="319 bytes; the maximum is 318") as caught:
        scheme.encrypt(public, bytes(319))
    assert (caught.value.limit, caught.value.code) == (318, "PLAINTEXT_TOO_LONG")


@pytest.mark.parametrize("algorithm", sorted(SIGNATURES))
def test_a_scheme_accepts_only_the_options_that_it_declares(algorithm: str) -> None:
    scheme = SIGNATURES[algorithm]
    scheme.check(b"", SignatureOptions())
    for options, message, field, taken in (
        (SignatureOptions(digested=True), bytes(scheme.digest_bytes), "digest", scheme.digest_bytes > 0),
        (SignatureOptions(digested=True), bytes(scheme.digest_bytes + 1), "digest", False),
        (SignatureOptions(context=bytes(scheme.context_bytes)), b"", "context", True),
        (SignatureOptions(context=bytes(scheme.context_bytes + 1)), b"", "context", False),
        (SignatureOptions(raw=True), b"", "encoding", algorithm.startswith("ECDSA")),
        (SignatureOptions(digested=True, context=b"c"), bytes(scheme.digest_bytes), "context", False),
    ):
        if taken:
            scheme.check(message, options)
            continue
        with pytest.raises(InputRefused) as caught:
            scheme.check(message, options)
        assert caught.value.field in (field, "digest")
        assert caught.value.code == "INPUT_REFUSED"
        assert str(caught.value) == f"{caught.value.field} {caught.value.problem}"


@pytest.mark.parametrize("algorithm", sorted(name for name in KEMS if "SLH" not in name))
def test_encapsulation_round_trip(algorithm: str) -> None:
    scheme = KEMS[algorithm]
    material = material_of(algorithm)
    ciphertext, secret = scheme.encapsulate(scheme.public_key(material))
    assert scheme.decapsulate(material, ciphertext) == secret
    assert len(secret) == 32


def test_an_x25519_key_of_small_order_is_refused() -> None:
    scheme = KEMS["X25519MLKEM768"]
    material = material_of("X25519MLKEM768")
    ciphertext, _ = scheme.encapsulate(scheme.public_key(material))
    with pytest.raises(CiphertextRejected):
        scheme.decapsulate(material, ciphertext[:-32] + bytes(32))


@pytest.mark.parametrize("raw", [False, True])
@pytest.mark.parametrize("algorithm", sorted(name for name in SIGNATURES if name.startswith("ECDSA")))
def test_an_ecdsa_signature_verifies_only_in_its_own_encoding(algorithm: str, raw: bool) -> None:
    scheme = SIGNATURES[algorithm]
    material = material_of(algorithm)
    signature = scheme.sign(material, b"message", SignatureOptions(raw=raw))
    public = scheme.public_key(material)
    assert scheme.verify(public, b"message", signature, SignatureOptions(raw=raw))
    assert not scheme.verify(public, b"message", signature, SignatureOptions(raw=not raw))
    assert not scheme.verify(public, b"another", signature, SignatureOptions(raw=raw))
