"""A root envelope opens only with its binding, its node's private keys and its QKD key."""

from dataclasses import replace
from typing import Any

import pytest

from qkms.crypto.kem import HybridPrivateKey, HybridPublicKey, KemRejected
from qkms.errors import InvalidInput
from qkms_node.keys.hierarchy.root_envelope import Binding, EnvelopeRejected, unwrap_root, wrap_root
from qkms_node.keys.secret import QkdSecret, RootSecret

ROOT = RootSecret(b"r" * 32)
PRIVATE = HybridPrivateKey.from_bytes(bytes(range(96)))
PSK = QkdSecret(b"q" * 32)
SHARE_BOUND = Binding("dev", 7, "node-1", "node-2", "5c1d")
SHARE = wrap_root(ROOT, SHARE_BOUND, PRIVATE.public, PSK)


@pytest.mark.parametrize(("psk", "key_id"), [(PSK, "5c1d"), (None, "")], ids=["QKD", "PQC only"])
def test_envelope_round_trip(psk: QkdSecret | None, key_id: str) -> None:
    bound = replace(SHARE_BOUND, qkd_key_id=key_id)
    shares = [wrap_root(ROOT, bound, PRIVATE.public, psk) for _ in range(2)]
    assert shares[0].ciphertext != shares[1].ciphertext
    assert shares[0].sealed != shares[1].sealed
    for share in shares:
        assert len(share.sealed) == 48
        opened = unwrap_root(share, bound, PRIVATE, psk)
        assert isinstance(opened, RootSecret)
        assert opened.reveal() == ROOT.reveal()


@pytest.mark.parametrize(
    "change",
    [{"cluster_id": "d"}, {"epoch": 8}, {"leader_id": "node-3"}, {"node_id": "node-3"}, {"qkd_key_id": "5"}],
    ids=str,
)
def test_an_envelope_opens_only_with_its_binding(change: dict[str, Any]) -> None:
    with pytest.raises(EnvelopeRejected, match="cannot be unwrapped"):
        unwrap_root(SHARE, replace(SHARE_BOUND, **change), PRIVATE, PSK)


def test_an_envelope_opens_only_with_its_private_key_and_qkd_key() -> None:
    with pytest.raises(EnvelopeRejected):
        unwrap_root(SHARE, SHARE_BOUND, HybridPrivateKey.generate(), PSK)
    with pytest.raises(EnvelopeRejected) as caught:
        unwrap_root(SHARE, SHARE_BOUND, PRIVATE, QkdSecret(bytes(32)))
    assert caught.value.code == "SHARE_REJECTED"


def test_an_envelope_without_a_qkd_key_differs_from_one_with_a_zero_key() -> None:
    share = wrap_root(ROOT, replace(SHARE_BOUND, qkd_key_id=""), PRIVATE.public, None)
    with pytest.raises(EnvelopeRejected):
        unwrap_root(share, SHARE_BOUND, PRIVATE, QkdSecret(bytes(32)))


@pytest.mark.parametrize(("psk", "key_id"), [(None, "5c1d"), (PSK, "")])
def test_a_qkd_key_and_its_id_are_required_together(psk: QkdSecret | None, key_id: str) -> None:
    bound = replace(SHARE_BOUND, qkd_key_id=key_id)
    with pytest.raises(InvalidInput, match="exactly when"):
        wrap_root(ROOT, bound, PRIVATE.public, psk)
    with pytest.raises(InvalidInput, match="exactly when"):
        unwrap_root(SHARE, bound, PRIVATE, psk)


def test_an_invalid_public_key_is_refused() -> None:
    with pytest.raises(KemRejected):
        wrap_root(ROOT, SHARE_BOUND, HybridPublicKey(PRIVATE.public.mlkem, bytes(32)), PSK)


@pytest.mark.parametrize("unbroken", ["mlkem", "x25519"])
def test_one_unbroken_key_agreement_protects_the_root(unbroken, monkeypatch):
    guessed = replace(PRIVATE.decapsulate(SHARE.ciphertext), **{unbroken: bytes(32)})
    monkeypatch.setattr(HybridPrivateKey, "decapsulate", lambda *_: guessed)
    with pytest.raises(EnvelopeRejected):
        unwrap_root(SHARE, SHARE_BOUND, PRIVATE, PSK)
