"""The material that simulated users choose, and an attacker's ways to test a guess of it without any key."""

import hashlib
from collections.abc import Callable
from contextlib import suppress

from qkms_node.keys.errors import WrapRejected
from qkms_node.keys.hierarchy.version import check_value
from qkms_node.keys.origin import unwrap_hmac_key
from qkms_node.keys.secret import VersionSecret
from qkms_node.ledger.keys.records import VersionRecord

DICTIONARY = tuple(word.ljust(32, b"!") for word in (b"hunter2", b"letmein", b"correct horse battery staple"))
"""Passwords that are padded to the size of an AES-256 key."""


def confirm_guess(key_id: str, version: VersionRecord, has_seen: Callable[[bytes], bool]) -> str:
    """Names what confirms a word of the dictionary as the version's material; empty if nothing does."""
    hmac_key = version.origin.hmac_key if version.origin else b""
    for word in DICTIONARY:
        guess = VersionSecret(word)
        if has_seen(check_value(guess, key_id, version.version)):
            return "its check value"
        if has_seen(hashlib.sha256(word).digest()):
            return "its digest"
        with suppress(WrapRejected):
            if hmac_key and has_seen(hmac_key) and unwrap_hmac_key(guess, hmac_key):
                return "its HMAC key"
    return ""
