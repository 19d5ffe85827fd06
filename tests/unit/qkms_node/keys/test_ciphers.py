"""The native format with every cipher, against independent code; Vault's format, against Vault's own output."""

from base64 import b64decode

import pytest

from basics.vector_files import cases
from qkms.crypto.ciphertext import OVERHEAD, Cipher
from qkms.errors import CiphertextMalformed, CiphertextRejected
from qkms_node.keys.algorithms import SYMMETRIC
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.schemes import vault_format
from qkms_node.keys.schemes.data import AEADS, ContextKeys
from qkms_node.keys.schemes.vault_format import VaultCipher
from qkms_node.keys.secret import VersionSecret

ALGORITHMS = {
    "aes128-gcm96": "AES_128_GCM",
    "aes256-gcm96": "AES_256_GCM",
    "chacha20-poly1305": "CHACHA20_POLY1305",
}


def title(case):
    return case["title"]


@pytest.mark.parametrize("case", cases("ciphers.json"), ids=title)
def test_native_vectors(case):
    material, r, plaintext, aad, ciphertext = (
        bytes.fromhex(case[name]) for name in ("material", "r", "plaintext", "aad", "ciphertext")
    )
    keys = ContextKeys(VersionSecret(material), case["algorithm"], case["key_id"], case["version"])
    cipher = keys.cipher(case["context"])
    assert cipher.encrypt(case["version"], plaintext, aad, r) == ciphertext
    assert cipher.decrypt(ciphertext, aad) == plaintext
    assert (cipher.derive_r(plaintext, aad) == r) == case["convergent"]


def test_every_symmetric_algorithm_has_a_cipher_and_vectors():
    assert set(SYMMETRIC) == set(AEADS) == {case["algorithm"] for case in cases("ciphers.json")}
    assert OVERHEAD - vault_format.OVERHEAD == 49


def test_convergent_messages_differ_wherever_the_aad_ends():
    cipher = Cipher(bytes(32))
    assert len({cipher.derive_r(b"abc"[at:], b"abc"[:at]) for at in range(4)}) == 4


@pytest.mark.parametrize("case", cases("vault.json"), ids=title)
def test_vault_vectors(case):
    for sample in case["samples"]:
        _, version, encoded = sample["ciphertext"].split(":")
        plaintext, aad, ciphertext = map(b64decode, (sample["plaintext"], sample["associated_data"], encoded))
        material = VersionSecret(b64decode(case["keys"][version[1:]]).ljust(32, b"\0"))
        context = b"" if case["mode"] == "plain" else b64decode(sample["context"])
        cipher = VaultCipher(ALGORITHMS[case["type"]], material, context)

        assert cipher.decrypt(ciphertext, aad) == plaintext
        assert cipher.encrypt(plaintext, aad, ciphertext[:12]) == ciphertext
        with pytest.raises(CiphertextRejected):
            cipher.decrypt(ciphertext, aad + b"!")
        with pytest.raises(CiphertextMalformed):
            cipher.decrypt(ciphertext[:27], aad)
        if aad or not context:
            with pytest.raises(InputRefused):
                cipher.encrypt_convergent(plaintext, aad)
        else:
            assert (cipher.encrypt_convergent(plaintext, aad) == ciphertext) == (case["mode"] == "convergent")
