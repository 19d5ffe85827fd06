"""A service that encrypts its customers' card numbers. `setup.toml` has its key and its permissions."""

from qkms_client import Client

KEY = "shop.cards"


def encrypt_card(kms: Client, customer: str, card: bytes) -> bytes:
    return kms.encrypt(KEY, card, context={"customer": customer}).ciphertext


def decrypt_card(kms: Client, customer: str, ciphertext: bytes) -> bytes:
    return kms.decrypt(KEY, ciphertext, context={"customer": customer}).plaintext
