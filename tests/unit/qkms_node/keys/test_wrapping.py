"""Everything that is wrapped or encrypted comes back, but not after changing any bit or its binding."""

from collections.abc import Callable
from dataclasses import dataclass, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from qkms.crypto.ciphertext import OVERHEAD, Cipher, ciphertext_version
from qkms.crypto.kem import HybridCiphertext, HybridPrivateKey
from qkms.errors import CiphertextMalformed, CiphertextRejected, CryptoError, InvalidInput
from qkms_node.keys.hierarchy.local import LocalSealRejected, seal_local, unseal_local
from qkms_node.keys.hierarchy.root_envelope import Binding, EnvelopeRejected, RootEnvelope, unwrap_root, wrap_root
from qkms_node.keys.hierarchy.version import (
    VersionBinding,
    WrapRejected,
    check_value,
    unwrap_version,
    wrap_version,
)
from qkms_node.keys.schemes.data import ContextKeys, context_hash, derive_key
from qkms_node.keys.secret import KeyEncryptionKey, LocalSealKey, QkdSecret, RootSecret, VersionSecret

contexts = st.dictionaries(st.text(max_size=6), st.text(max_size=6), max_size=4)
ROOT = RootSecret(b"r" * 32)
KEK = KeyEncryptionKey(b"k" * 32)
MATERIAL = VersionSecret(b"m" * 32)
BOUND = VersionBinding("orders", 3, "AES_256_GCM", 7)


def encryption_key(material, algorithm, key_id, version, context):
    return ContextKeys(material, algorithm, key_id, version).encryption_key(context)


KEY = encryption_key(MATERIAL, "AES_256_GCM", "orders", 3, {"a": "b"})
SEAL_KEY = LocalSealKey(b"s" * 32)
PRIVATE = HybridPrivateKey.from_bytes(bytes(range(96)))
PSK = QkdSecret(b"q" * 32)
SHARE_BOUND = Binding("dev", 7, "node-1", "node-2", "5c1d")
SHARE = wrap_root(ROOT, SHARE_BOUND, PRIVATE.public, PSK)


def flip(data: bytes, bit: int) -> bytes:
    return data[: bit // 8] + bytes([data[bit // 8] ^ 1 << bit % 8]) + data[bit // 8 + 1 :]


def open_store(data: bytes) -> bytes:
    return unseal_local(SEAL_KEY, data, cluster_id="dev", node_id="node-1")


def open_share_bytes(data: bytes) -> object:
    share = RootEnvelope(HybridCiphertext(data[:1088], data[1088:1120]), data[1120:])
    return unwrap_root(share, SHARE_BOUND, PRIVATE, PSK)


@dataclass(frozen=True)
class Kind:
    """A kind of sealed bytes: how to open them, and the error for a change of each bit."""

    sealed: bytes
    open: Callable[[bytes], object]
    rejected: type[CryptoError]
    malformed: type[CryptoError] | None = None
    malformed_bits: int = 0


KINDS = {
    "data": Kind(
        Cipher(KEY).encrypt(3, b"plain", b"aad", b"r" * 24),
        lambda data: Cipher(KEY).decrypt(data, b"aad"),
        CiphertextRejected,
        CiphertextMalformed,
        8,
    ),
    "version": Kind(
        wrap_version(KEK, MATERIAL, BOUND, b"n" * 12),
        lambda data: unwrap_version(KEK, data, BOUND),
        WrapRejected,
    ),
    "local": Kind(
        seal_local(SEAL_KEY, b"roots", cluster_id="dev", node_id="node-1", nonce=b"n" * 24),
        open_store,
        LocalSealRejected,
    ),
    "share": Kind(
        SHARE.ciphertext.mlkem + SHARE.ciphertext.x25519 + SHARE.sealed, open_share_bytes, EnvelopeRejected
    ),
}


@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_flipping_any_bit_is_detected(kind: Kind) -> None:
    kind.open(kind.sealed)
    # Of long ones, every seventh bit: each byte, and each place in a byte.
    for bit in range(0, len(kind.sealed) * 8, 7 if len(kind.sealed) > 500 else 1):
        expected = kind.malformed if kind.malformed and bit < kind.malformed_bits else kind.rejected
        with pytest.raises(CryptoError) as caught:
            kind.open(flip(kind.sealed, bit))
        assert type(caught.value) is expected, f"bit {bit}"


@pytest.mark.parametrize("name", ["data", "version", "local"])
def test_every_truncation_is_refused(name: str) -> None:
    kind = KINDS[name]
    for size in range(len(kind.sealed)):
        with pytest.raises(CryptoError) as caught:
            kind.open(kind.sealed[:size])
        short = kind.malformed is not None and size < OVERHEAD
        assert type(caught.value) is (kind.malformed if short else kind.rejected), f"{size} bytes"


@given(st.binary(max_size=200))
def test_random_bytes_are_rejected_cleanly(data: bytes) -> None:
    for kind in (KINDS["data"], KINDS["version"], KINDS["local"]):
        with pytest.raises(kind.rejected if kind.malformed is None else (kind.rejected, kind.malformed)):
            kind.open(data)


@given(
    contexts,
    st.binary(max_size=300),
    st.binary(max_size=50),
    st.integers(1, 2**32 - 1),
    st.binary(min_size=24, max_size=24),
)
def test_data_round_trip(context: dict[str, str], plaintext: bytes, aad: bytes, version: int, r: bytes) -> None:
    key = encryption_key(MATERIAL, "AES_256_GCM", "orders", version, context)
    sealed = Cipher(key).encrypt(version, plaintext, aad, r)
    assert len(sealed) == len(plaintext) + OVERHEAD == len(plaintext) + 77
    assert ciphertext_version(sealed) == version
    turned = dict(reversed(context.items()))
    again = encryption_key(MATERIAL, "AES_256_GCM", "orders", version, turned)
    assert Cipher(again).decrypt(sealed, aad) == plaintext


@given(contexts, contexts)
def test_only_equal_contexts_have_the_same_hash(one: dict[str, str], other: dict[str, str]) -> None:
    assert (context_hash(one) == context_hash(other)) == (one == other)


def test_keys_depend_on_everything_and_a_derived_key_is_never_an_encryption_key() -> None:
    inputs = [
        ("AES_256_GCM", "orders", 3, {"a": "b"}),
        ("AES_128_GCM", "orders", 3, {"a": "b"}),
        ("AES_256_GCM", "order", 3, {"a": "b"}),
        ("AES_256_GCM", "orders", 4, {"a": "b"}),
        ("AES_256_GCM", "orders", 3, {"a": "c"}),
        ("AES_256_GCM", "orders", 3, {}),
    ]
    keys = {encryption_key(MATERIAL, *args) for args in inputs}
    keys |= {derive_key(MATERIAL, *args) for args in inputs}
    keys |= {encryption_key(VersionSecret(bytes(32)), *args) for args in inputs}
    assert len(keys) == 18


@pytest.mark.parametrize("length", [0, 15, 1025])
def test_derived_keys_have_16_to_1024_bytes(length: int) -> None:
    with pytest.raises(InvalidInput, match=f"is {length} bytes; it must be 16 to 1024"):
        derive_key(MATERIAL, "AES_256_GCM", "orders", 3, {}, length)


def test_sealing_twice_gives_unrelated_ciphertexts() -> None:
    one, other = (Cipher(KEY).encrypt(3, b"plain", b"", r * 24) for r in (b"1", b"2"))
    assert one[29:61] != other[29:61]
    assert one[61:] != other[61:]


@pytest.mark.parametrize("other", [b"", b"aa", b"aad ", b"aae"])
def test_other_aad_is_rejected(other: bytes) -> None:
    with pytest.raises(CiphertextRejected):
        Cipher(KEY).decrypt(KINDS["data"].sealed, other)


@pytest.mark.parametrize("size", [0, 23, 25])
def test_r_of_another_length_is_refused(size: int) -> None:
    with pytest.raises(InvalidInput, match=str(size)):
        Cipher(KEY).encrypt(3, b"", b"", bytes(size))


@pytest.mark.parametrize("version", [-1, 0, 2**32])
def test_version_numbers_out_of_range_are_refused(version: int) -> None:
    with pytest.raises(InvalidInput, match="version"):
        Cipher(KEY).encrypt(version, b"", b"", bytes(24))


def test_oversized_context_is_refused() -> None:
    with pytest.raises(InvalidInput):
        context_hash({"a": "b" * 65536})


@given(st.binary(min_size=32, max_size=32), st.binary(min_size=12, max_size=12))
def test_version_round_trip(material: bytes, nonce: bytes) -> None:
    wrapped = wrap_version(KEK, VersionSecret(material), BOUND, nonce)
    assert len(wrapped) == 60
    opened = unwrap_version(KEK, wrapped, BOUND)
    assert isinstance(opened, VersionSecret)
    assert opened.reveal() == material


def test_an_unwrap_error_names_the_version_without_its_material() -> None:
    with pytest.raises(WrapRejected, match="orders/versions/3 cannot be unwrapped under root epoch 8") as caught:
        unwrap_version(KEK, KINDS["version"].sealed, replace(BOUND, epoch=8))
    assert caught.value.code == "WRAP_REJECTED"


@pytest.mark.parametrize("size", [0, 11, 13])
def test_wrap_nonce_of_another_length_is_refused(size: int) -> None:
    with pytest.raises(InvalidInput, match=str(size)):
        wrap_version(KEK, MATERIAL, BOUND, bytes(size))


def test_check_value_depends_on_material_name_and_number() -> None:
    values = {
        check_value(MATERIAL, "orders", 3),
        check_value(VersionSecret(bytes(32)), "orders", 3),
        check_value(MATERIAL, "order", 3),
        check_value(MATERIAL, "orders", 4),
    }
    assert len(values) == 4
    assert {len(value) for value in values} == {16}


@given(st.binary(max_size=300), st.text(max_size=9), st.text(max_size=9), st.binary(min_size=24, max_size=24))
def test_local_round_trip(payload: bytes, cluster: str, node: str, nonce: bytes) -> None:
    sealed = seal_local(SEAL_KEY, payload, cluster_id=cluster, node_id=node, nonce=nonce)
    assert len(sealed) == len(payload) + 41
    assert unseal_local(SEAL_KEY, sealed, cluster_id=cluster, node_id=node) == payload
    with pytest.raises(LocalSealRejected, match="another key file or node"):
        unseal_local(SEAL_KEY, sealed, cluster_id=cluster, node_id=node + "x")


@pytest.mark.parametrize("size", [0, 23, 25])
def test_local_nonce_of_another_length_is_refused(size: int) -> None:
    with pytest.raises(InvalidInput, match=str(size)):
        seal_local(SEAL_KEY, b"", cluster_id="dev", node_id="node-1", nonce=bytes(size))
