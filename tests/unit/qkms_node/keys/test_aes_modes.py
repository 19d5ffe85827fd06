"""AES under the key itself: published vectors, and what the modes refuse."""

import secrets

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from qkms.errors import CiphertextRejected
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.schemes.aes_modes import Aes, Mode, Padding, decrypt, encrypt

KEY, IV = bytes(range(32)), bytes(range(16))
NIST_KEY = "2b7e151628aed2a6abf7158809cf4f3c"
NIST_BLOCK = "6bc1bee22e409f96e93d7e117393172a"
VECTORS = {
    "SP 800-38A, F.1.1": (Aes(Mode.ECB), NIST_KEY, NIST_BLOCK, "3ad77bb40d7a3660a89ecaf32466ef97"),
    "SP 800-38A, F.2.1": (Aes(Mode.CBC, iv=IV), NIST_KEY, NIST_BLOCK, "7649abac8119b246cee98e9b12e9197d"),
    "RFC 3394, 4.1": (
        Aes(Mode.KEY_WRAP),
        IV.hex(),
        "00112233445566778899aabbccddeeff",
        "1fa68b0a8112b447aef34bd8fb5a7b829d3e862371d2cfe5",
    ),
    "RFC 5649, 6": (
        Aes(Mode.KEY_WRAP_WITH_PADDING),
        "5840df6e29b02af1ab493b705bf16ea1ae8338f4dcc176a8",
        "466f7250617369",
        "afbeb0f07dfbf5419200f2ccb50bb24f",
    ),
}


def run(how, plaintext, key=KEY):
    return encrypt(key, how, plaintext, secrets.token_bytes)


@pytest.mark.parametrize("source", VECTORS)
def test_published_vectors(source):
    how, *texts = VECTORS[source]
    key, plaintext, ciphertext = map(bytes.fromhex, texts)
    assert run(how, plaintext, key).data == ciphertext
    assert decrypt(key, how, ciphertext) == plaintext


@given(st.binary(max_size=70), st.sampled_from([16, 24, 32]), st.integers(12, 16), st.sampled_from([0, 12, 128]))
def test_gcm_is_the_standard_one(plaintext, key_bytes, tag_bytes, iv_bytes):
    key = KEY[:key_bytes]
    made = run(Aes(Mode.GCM, iv_bytes=iv_bytes, aad=b"aad", tag_bytes=tag_bytes), plaintext, key)
    assert (len(made.iv), len(made.tag)) == (iv_bytes or 12, tag_bytes)
    assert AESGCM(key).encrypt(made.iv, plaintext, b"aad").startswith(made.data + made.tag)
    assert (
        decrypt(key, Aes(Mode.GCM, iv=made.iv, aad=b"aad", tag_bytes=tag_bytes), made.data, made.tag) == plaintext
    )


@pytest.mark.parametrize(("padding", "end"), [(Padding.PKCS7, b"\3\3\3"), (Padding.ANSI_X923, b"\0\0\3")])
def test_paddings(padding, end):
    made = run(Aes(Mode.CBC, padding), b"x" * 13)
    assert decrypt(KEY, Aes(Mode.CBC, iv=made.iv), made.data) == b"x" * 13 + end
    assert decrypt(KEY, Aes(Mode.CBC, padding, made.iv), made.data) == b"x" * 13


def test_a_truncated_tag_does_not_pass_for_a_full_one():
    made = run(Aes(Mode.GCM), b"data")
    with pytest.raises(CiphertextRejected):
        decrypt(KEY, Aes(Mode.GCM, iv=made.iv), made.data, made.tag[:12])


@pytest.mark.parametrize("size", [0, 7, 16, 17, 24])
@pytest.mark.parametrize(
    "how",
    [Aes(Mode.CBC, Padding.PKCS7, IV), Aes(Mode.KEY_WRAP), Aes(Mode.KEY_WRAP_WITH_PADDING)],
    ids=lambda how: how.mode.name,
)
def test_wrong_ciphertexts_are_rejected(how, size):
    with pytest.raises(CiphertextRejected):
        decrypt(KEY, how, bytes(size))


@pytest.mark.parametrize(
    ("how", "size", "field"),
    [
        (Aes(Mode.GCM, iv=bytes(7)), 1, "IV"),
        (Aes(Mode.GCM, iv_bytes=8), 1, "IV length"),
        (Aes(Mode.GCM, tag_bytes=11), 1, "tag length"),
        (Aes(Mode.GCM, tag_bytes=17), 1, "tag length"),
        (Aes(Mode.CBC, iv=bytes(12)), 16, "IV"),
        (Aes(Mode.CBC, iv_bytes=12), 16, "IV length"),
        (Aes(Mode.CBC), 15, "data"),
        (Aes(Mode.ECB, iv=IV), 16, "IV"),
        (Aes(Mode.KEY_WRAP), 8, "data"),
        (Aes(Mode.KEY_WRAP), 8_200, "data"),
        (Aes(Mode.KEY_WRAP), 20, "data"),
        (Aes(Mode.KEY_WRAP_WITH_PADDING), 0, "data"),
    ],
)
def test_unsuitable_input_is_refused(how, size, field):
    with pytest.raises(InputRefused) as refused:
        run(how, bytes(size))
    assert refused.value.field == field


def test_padded_key_wrap_of_a_short_input_yields_a_gcm_tag():
    how = Aes(Mode.KEY_WRAP_WITH_PADDING)
    nonce = bytes.fromhex("a65959a600000008") + b"four"
    short = b"four\0\0\0\1"
    assert AESGCM(KEY).decrypt(nonce, run(how, short).data, None) == b""
    assert how.lets_caller_choose_blocks(short)
    assert not how.lets_caller_choose_blocks(short + b"x")
