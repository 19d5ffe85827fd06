"""SAE keys sealed for the ledger."""

from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from qkms.crypto.labels import lp
from qkms_node.keys.errors import WrapRejected
from qkms_node.keys.hierarchy.sae_key import (
    OVERHEAD,
    SaeKeyBinding,
    ShareBinding,
    unwrap_sae_key,
    unwrap_share,
    wrap_sae_key,
    wrap_share,
)
from qkms_node.keys.secret import KeyEncryptionKey, QkdSecret

KEK = KeyEncryptionKey(bytes(range(32)))
BOUND = SaeKeyBinding("0d782086-1a5f-4d1b-8d5a-0c3a4d1c5b11", "enc-a", ("enc-b", "enc-c"), 3)


@pytest.mark.parametrize("size", [8, 32, 128])
def test_sae_key_round_trip(size: int) -> None:
    key = bytes(range(size))
    sealed = wrap_sae_key(KEK, key, BOUND)
    assert len(sealed) == size + OVERHEAD
    assert key not in sealed
    assert unwrap_sae_key(KEK, sealed, BOUND) == key


@pytest.mark.parametrize(
    "other",
    [
        replace(BOUND, key_id="0d782086-1a5f-4d1b-8d5a-0c3a4d1c5b12"),
        replace(BOUND, master="enc-x"),
        replace(BOUND, slaves=("enc-b",)),
        replace(BOUND, slaves=("enc-c", "enc-b")),
        replace(BOUND, slaves=("enc-benc-c",)),
        replace(BOUND, epoch=4),
    ],
)
def test_an_sae_key_is_bound_to_its_record(other: SaeKeyBinding) -> None:
    with pytest.raises(WrapRejected):
        unwrap_sae_key(KEK, wrap_sae_key(KEK, bytes(32), BOUND), other)


def test_another_root_or_altered_bytes_are_rejected() -> None:
    sealed = wrap_sae_key(KEK, bytes(32), BOUND)
    with pytest.raises(WrapRejected):
        unwrap_sae_key(KeyEncryptionKey(bytes(32)), sealed, BOUND)
    for place in (0, len(sealed) - 1):
        with pytest.raises(WrapRejected):
            unwrap_sae_key(KEK, sealed[:place] + bytes([sealed[place] ^ 1]) + sealed[place + 1 :], BOUND)


def test_a_fresh_key_follows_its_format_and_needs_the_root_and_the_qkd_key():
    kek = bytes(range(32))
    qkd = bytes(range(32, 64))
    secret = b"s" * 32
    key = b"k" * 32
    bound = SaeKeyBinding("id", "a", ("b",), 3)
    to = ShareBinding("id", "q", "node-1", "node-2")
    sealed = wrap_sae_key(KeyEncryptionKey(kek), key, bound, secret)
    share = wrap_share(QkdSecret(qkd), secret, to)

    def decrypt(salt, material, info, data):
        return AESGCM(HKDF(SHA256(), 32, salt, info).derive(material)).decrypt(bytes(12), data, None)

    assert decrypt(None, qkd, lp(b"qkms/sae-key-share/v1", "id", "q", "node-1", "node-2"), share) == secret
    assert decrypt(secret, kek, lp(b"qkms/sae-key-seal/v1", "id", "a", lp("b"), 3), sealed) == key
    with pytest.raises(WrapRejected):
        unwrap_sae_key(KeyEncryptionKey(kek), sealed, bound)
    with pytest.raises(WrapRejected, match="differs between node-1 and node-2"):
        unwrap_share(QkdSecret(bytes(32)), share, to)
