"""Keys at rest, for the simulated KME and a node's prefetch store: key wrapping, and SQLite set up for secrets.

Keys are wrapped with AES-256-GCM, with a random 96-bit nonce in front. A key file has mode 0600 and is created if
missing. This protects a database or backup that is copied without the key file, not against reading both.

Written rows are durable and deleted rows are gone: the write-ahead log is synced with each transaction, deleted
content is overwritten, and nothing goes to temporary files. The owner of a database wraps its rows and decides
when to empty the log.
"""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from qkms import system
from qkms.fs.permissions import describe_exposure

KEY_BYTES = 32
_NONCE_BYTES = 12


class KeyWrapError(Exception):
    """The key file is not valid, or a wrapped key fails authentication."""

    code = "KME_SEAL"


class WrappingKey:
    """Wraps and unwraps keys under one 32-byte key."""

    def __init__(self, key: bytes) -> None:
        self._aead = AESGCM(key)

    def wrap(self, plaintext: bytes, context: bytes) -> bytes:
        """Nonce (12 bytes) || AES-256-GCM with `context` as associated data."""
        nonce = os.urandom(_NONCE_BYTES)
        return nonce + self._aead.encrypt(nonce, plaintext, context)

    def unwrap(self, wrapped: bytes, context: bytes) -> bytes:
        """The plaintext. Raises KeyWrapError if it was wrapped under another key or context."""
        try:
            return self._aead.decrypt(wrapped[:_NONCE_BYTES], wrapped[_NONCE_BYTES:], context)
        except InvalidTag, ValueError:
            raise KeyWrapError(
                "a stored key cannot be unwrapped: the key file does not belong to this database, or the database "
                "was altered; restore both from the same time or start with an empty data_dir"
            ) from None


def load_wrapping_key(path: Path) -> WrappingKey:
    """Reads this key file, or creates it with mode 0600 if it is missing. Raises KeyWrapError."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        return WrappingKey(_read(path))
    key = AESGCM.generate_key(bit_length=KEY_BYTES * 8)
    with os.fdopen(descriptor, "wb") as file:
        file.write(key)
        file.flush()
        system.sync(file.fileno())
    return WrappingKey(key)


def _read(path: Path) -> bytes:
    if exposed := describe_exposure(path):
        raise KeyWrapError(f"{path}: {exposed}")
    key = path.read_bytes()
    if len(key) != KEY_BYTES:
        raise KeyWrapError(
            f"{path} holds {len(key)} bytes instead of {KEY_BYTES}; restore it or empty the data_dir"
        )
    if len(set(key)) == 1:
        raise KeyWrapError(f"{path}: all bytes are identical, so it is not a random key; restore the right file")
    return key


def open_database(path: Path) -> sqlite3.Connection:
    """Opens or creates a database (mode 0600) for one thread at a time. Raises sqlite3.Error, OSError."""
    path.touch(mode=0o600, exist_ok=True)
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    connection.row_factory = sqlite3.Row
    try:
        connection.execute("PRAGMA journal_mode=WAL")
        # A key that was handed out must not reappear after a power failure.
        connection.execute("PRAGMA synchronous=FULL")
        connection.execute("PRAGMA secure_delete=ON")
        connection.execute("PRAGMA temp_store=MEMORY")
    except BaseException:
        connection.close()
        raise
    return connection


@contextmanager
def transaction(connection: sqlite3.Connection) -> Iterator[None]:
    """Applies all statements within the block or none; they are durable on return."""
    connection.execute("BEGIN IMMEDIATE")
    try:
        yield
    except BaseException:
        connection.execute("ROLLBACK")
        raise
    connection.execute("COMMIT")
