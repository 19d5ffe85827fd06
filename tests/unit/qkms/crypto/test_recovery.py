"""Recovery shares as text: typing errors and wrong, mixed or forged shares are reported and open nothing."""

import secrets
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from hypothesis import given, settings
from hypothesis import strategies as st

from qkms.crypto.hybrid_encryption import OVERHEAD, decrypt_with, encrypt_to
from qkms.crypto.recovery import (
    SHARED_BYTES,
    RecoveryKey,
    RecoveryShare,
    join_shares,
    make_shares,
    read_share,
    share_text,
)
from qkms.errors import InvalidInput, SealedRejected, SharesRejected


def made(threshold: int = 3, count: int = 5) -> tuple[RecoveryKey, list[RecoveryShare]]:
    coefficients = secrets.token_bytes((threshold - 1) * SHARED_BYTES)
    return make_shares(secrets.token_bytes(32), secrets.token_bytes(8), threshold, count, coefficients)


KEY, SHARES = made()
TEXTS = [share_text(share) for share in SHARES]


@pytest.mark.parametrize("chosen", [(0, 1, 2), (4, 2, 0), (0, 1, 2, 3, 4), (1, 1, 3, 4)])
def test_enough_shares_reconstruct_the_recovery_key(chosen: tuple[int, ...]) -> None:
    sealed = encrypt_to(KEY.private.public, b"root", ("purpose", 1))
    key = join_shares([read_share(TEXTS[i]) for i in chosen])
    assert (key.set_id, key.threshold) == (KEY.set_id, 3)
    assert decrypt_with(key.private, sealed, ("purpose", 1)) == b"root"
    assert len(sealed) == OVERHEAD + 4


def test_the_recovery_secret_keeps_its_derivation() -> None:
    value = bytes(range(32))
    _, shares = make_shares(value, bytes(8), 2, 2, bytes(SHARED_BYTES))
    info = b"\x00\x17qkms/recovery-secret/v1\x00\x10" + b"0" * 16
    assert join_shares(shares).secret == HKDFExpand(SHA256(), 32, info).derive(value)


def test_an_envelope_with_a_secret_needs_that_and_the_private_key() -> None:
    sealed = encrypt_to(KEY.private.public, b"root", ("a",), KEY.secret)
    other = made()[0]
    assert decrypt_with(KEY.private, sealed, ("a",), KEY.secret) == b"root"
    for private, secret in ((KEY.private, b""), (KEY.private, other.secret), (other.private, KEY.secret)):
        with pytest.raises(SealedRejected):
            decrypt_with(private, sealed, ("a",), secret)


def test_case_and_spaces_in_a_typed_share_are_ignored() -> None:
    typed = TEXTS[0].upper().replace("-", " - ").replace("QKMSR1 -", "QKMSR1-", 1)
    assert read_share(f"  {typed}\n").data == SHARES[0].data


@settings(max_examples=60)
@given(st.integers(7, len(TEXTS[0]) - 1), st.sampled_from("abcdefghijklmnopqrstuvwxyz234567"))
def test_one_wrong_character_is_detected(place: int, letter: str) -> None:
    text = TEXTS[0]
    if text[place] in ("-", letter):
        return
    with pytest.raises(SharesRejected, match="typing error"):
        read_share(text[:place] + letter + text[place + 1 :])


@settings(max_examples=40)
@given(st.text(max_size=200) | st.text(alphabet="abcdef234567-", max_size=200).map(lambda t: "qkmsr1-" + t))
def test_any_text_is_refused_without_a_crash(text: str) -> None:
    with pytest.raises(SharesRejected):
        read_share(text)


def test_too_few_mixed_and_forged_shares_get_distinct_errors() -> None:
    _, others = made()
    forged = replace(SHARES[2], data=bytes([SHARES[2].data[0] ^ 1]) + SHARES[2].data[1:])
    foreign = replace(others[0], set_id=SHARES[0].set_id)
    for shares, message in (
        ([], "no recovery shares"),
        (SHARES[:2], "2 different shares .* 3 are required"),
        ([*SHARES[:2], SHARES[1]], "2 different shares"),
        ([*SHARES[:2], others[2]], "different sets"),
        ([*SHARES[:2], forged], "do not belong together"),
        ([*SHARES[:2], foreign], "contradict each other"),
        ([*SHARES[1:3], foreign], "do not belong together"),
        ([*SHARES[:3], forged], "contradict each other"),
        ([*SHARES[:2], replace(SHARES[2], threshold=2)], "contradict each other"),
        ([replace(s, threshold=2) for s in SHARES[:2]], "do not belong together"),
    ):
        with pytest.raises(SharesRejected, match=message):
            join_shares(shares)


def test_another_set_opens_nothing() -> None:
    key, _ = made()
    sealed = encrypt_to(KEY.private.public, b"root", ("a",))
    for private, purpose in ((key.private, ("a",)), (KEY.private, ("b",))):
        with pytest.raises(SealedRejected):
            decrypt_with(private, sealed, purpose)
    for damaged in (b"", sealed[:-1], sealed[:-1] + bytes([sealed[-1] ^ 1]), bytes(len(sealed))):
        with pytest.raises(SealedRejected):
            decrypt_with(KEY.private, damaged, ("a",))


def test_shares_print_as_redacted() -> None:
    assert repr(SHARES[0]) == "RecoveryShare(redacted)"
    assert repr(KEY) == "RecoveryKey(redacted)"
    with pytest.raises(InvalidInput):
        make_shares(bytes(31), bytes(8), 2, 3, bytes(48))
