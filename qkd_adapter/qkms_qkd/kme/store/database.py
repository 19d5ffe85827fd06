"""Database of a KME: tables, opening, transactions. SQLite in WAL mode, one thread at a time.

States of a key:

    offered    distilled here; the peer has not yet confirmed that it holds the key
    free       held by both ends; either may draw it
    reserved   being drawn here; the peer is asked to assign it
    assigned   drawn by the peer's SAE; waits here for the SAE of this KME. Without a master: the peer's pad
    discarding to be forgotten at both ends; the peer has not yet confirmed

    offered -> free -> reserved -> delivered (row deleted)
    offered | free | reserved -> assigned -> delivered or expired (row deleted)
    reserved -> free | discarding,  discarding -> (row deleted)

Ordering: a key is stored before it is offered and becomes free once the peer has stored it. A row is deleted
before its key leaves the process. A crash can lose a key but never deliver one twice.
"""

import sqlite3
import uuid
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from qkms_qkd import storage
from qkms_qkd.kme.config.settings import DATABASE_NAME
from qkms_qkd.storage import WrappingKey

_TABLES = """
CREATE TABLE IF NOT EXISTS store (store_id TEXT NOT NULL, proof BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS links (
    peer TEXT PRIMARY KEY,
    next_seq INTEGER NOT NULL DEFAULT 1,
    faults TEXT NOT NULL DEFAULT '{}',
    peer_store_id TEXT NOT NULL DEFAULT '',
    peer_seq INTEGER NOT NULL DEFAULT 0
);
CREATE TABLE IF NOT EXISTS kme_faults (faults TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS keys (
    key_id TEXT PRIMARY KEY,
    peer TEXT NOT NULL,
    seq INTEGER NOT NULL,
    state TEXT NOT NULL,
    bits INTEGER NOT NULL,
    sealed BLOB NOT NULL,
    distilled_s REAL NOT NULL,
    delivery_id TEXT,
    part INTEGER,
    size_bits INTEGER,
    master TEXT,
    slave TEXT,
    assigned_s REAL
);
CREATE INDEX IF NOT EXISTS keys_by_state ON keys (peer, state, seq);
CREATE INDEX IF NOT EXISTS keys_by_delivery ON keys (delivery_id);
"""


class Database:
    """One KME's key rows. `store_id` is drawn once per database and tells a new database from an old one.

    Raises KeyWrapError when the key file is not the one the database was made with.
    """

    def __init__(self, data_dir: Path, wrapping_key: WrappingKey, peers: Collection[str], key_bits: int) -> None:
        path = data_dir / DATABASE_NAME
        self._connection = storage.open_database(path)
        self._wrapping_key = wrapping_key
        self._dirty = False
        self.key_bits = key_bits
        try:
            self.store_id = self._open(peers)
        except BaseException:
            self._connection.close()
            raise

    def execute(self, statement: str, values: tuple[object, ...] = ()) -> list[sqlite3.Row]:
        """Runs one statement and returns its rows."""
        return self._connection.execute(statement, values).fetchall()

    def execute_for(self, statement: str, ids: Collection[str | int]) -> None:
        """Runs a statement with a single parameter once for each id."""
        self._connection.executemany(statement, [(each,) for each in ids])

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Applies all statements within the block, or none."""
        with storage.transaction(self._connection):
            yield

    def create(self, tables: str) -> None:
        """Creates tables that do not exist yet."""
        self._connection.executescript(tables)

    def wrap(self, key_id: str, key: bytes) -> bytes:
        """Wraps a key for storage, bound to its id so that rows cannot be swapped."""
        return self._wrapping_key.wrap(key, key_id.encode())

    def unwrap(self, wrapped: bytes, key_id: str) -> bytes:
        """Unwraps a key that `wrap` returned. Raises KeyWrapError."""
        return self._wrapping_key.unwrap(wrapped, key_id.encode())

    def take(self, row: sqlite3.Row) -> bytes:
        """Deletes a row and returns its key. Raises KeyWrapError."""
        key = self.read_key(row)
        self.delete([row["key_id"]])
        return key

    def read_key(self, row: sqlite3.Row) -> bytes:
        """The key of a row, which stays. Raises KeyWrapError."""
        return self.unwrap(row["sealed"], row["key_id"])

    def delete(self, key_ids: Collection[str]) -> None:
        """Deletes rows; `scrub` removes them from the write-ahead log as well."""
        self.erase("DELETE FROM keys WHERE key_id=?", key_ids)

    def erase(self, statement: str, ids: Collection[str | int]) -> None:
        """As `execute_for`, for statements that delete secrets."""
        self.execute_for(statement, ids)
        self._dirty = self._dirty or bool(ids)

    def scrub(self) -> None:
        """Empties the write-ahead log if rows were deleted since the last call, so that no file holds them."""
        if self._dirty:
            self.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            self._dirty = False

    def close(self) -> None:
        """Scrubs and closes."""
        self._dirty = True
        self.scrub()
        self._connection.close()

    def _open(self, peers: Collection[str]) -> str:
        """Creates the tables, applies the changes that a restart requires, and returns the store's id."""
        self.create(_TABLES)
        with self.transaction():
            stored = self.execute("SELECT store_id, proof FROM store")
            store_id = str(stored[0]["store_id"]) if stored else uuid.uuid4().hex
            if stored:
                self._wrapping_key.unwrap(stored[0]["proof"], store_id.encode())
            else:
                proof = self._wrapping_key.wrap(b"", store_id.encode())
                self.execute("INSERT INTO store VALUES (?, ?)", (store_id, proof))
            for peer in peers:
                self.execute("INSERT OR IGNORE INTO links (peer) VALUES (?)", (peer,))
            # The peer may know of a draw that a crash interrupted, so neither end uses its keys again.
            self.execute("UPDATE keys SET state='discarding' WHERE state='reserved'")
            stale = self.execute(
                "SELECT key_id FROM keys WHERE bits<>? AND state IN ('offered', 'free')", (self.key_bits,)
            )
            self.delete([row["key_id"] for row in stale])
        return store_id
