"""Backups of Vault's transit engine, written without Vault."""

import hashlib
import json
from base64 import b64encode

from cryptography.hazmat.primitives.ciphers.aead import AESGCM


def text(data):
    return b64encode(data).decode()


def secret(number, purpose="key"):
    return hashlib.sha256(f"{purpose} {number}".encode()).digest()


def make_content(latest=2, first=1, source="key", **policy):
    """An aes256-gcm96 key whose versions below `first` were trimmed."""
    entries = {
        number: {
            "key": text(secret(number, source)),
            "hmac_key": text(secret(number, "hmac")),
            "time": "2020-02-03T04:05:06.123456789+01:00",
            "creation_time": 1_580_699_106,
        }
        for number in range(first, latest + 1)
    }
    settings = {
        "name": "orders",
        "type": 0,
        "exportable": True,
        "allow_plaintext_backup": True,
        "latest_version": latest,
        "min_decryption_version": first,
        "min_available_version": first if first > 1 else 0,
        **policy,
    }
    keys = {str(n): entry for n, entry in entries.items() if n >= settings["min_decryption_version"]}
    return {
        "policy": {"keys": keys, **settings},
        "archived_keys": {"keys": [{}] * (first == 1) + [*entries.values()]},
    }


def encode(content):
    return text(json.dumps(content).encode())


def make_backup(*args, **kwargs):
    return encode(make_content(*args, **kwargs))


def encrypt(number, plaintext):
    """Vault's ciphertext under a version of `make_backup`."""
    return f"vault:v{number}:{text(bytes(12) + AESGCM(secret(number)).encrypt(bytes(12), plaintext, None))}"
