"""One-time pads: stored keys of a link that encrypt relayed shares, each used once.

Ordering: a pad encrypts only after this end has reserved it and the peer has granted it. Neither end frees it
afterwards, whatever happens to the message: two messages under one pad reveal their XOR. The receiver deletes a
pad as it takes it. docs/internals/decisions/simulated-kme.md has the argument.
"""

import sqlite3
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from qkms_qkd.kme.messages.link import Assign, AssignResponse, Parts
from qkms_qkd.kme.messages.relay import EncryptedShare
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.pool import NO_MASTER, KeyNotFoundError, Pool


@dataclass(frozen=True, slots=True, repr=False)
class Pads:
    """One pad for each requested key, of the same length; the oldest was distilled `age_s` ago."""

    keys: list[bytes]
    age_s: float


def xor(one: bytes, other: bytes) -> bytes:
    """XOR of two strings of the same length."""
    return (int.from_bytes(one) ^ int.from_bytes(other)).to_bytes(len(one))


class PadStore:
    """The key store as relaying uses it."""

    def __init__(self, database: Database, pool: Pool) -> None:
        self._database = database
        self._pool = pool

    def reserve(
        self, peer: str, number: int, size_bits: int, parity: int, excluding: Collection[str] = ()
    ) -> list[Parts]:
        """Reserves free keys of a link as pads for `number` keys of this size. Raises TooFewKeysError."""
        return self._pool.reserve(peer, Assign(NO_MASTER, NO_MASTER, size_bits, []), number, parity, excluding)

    def grant(self, peer: str, key_ids: Sequence[str], yields: bool, now_s: float) -> AssignResponse:
        """Grants keys to the peer as its pads, all or none. A key is granted only once.

        `yields`: this end gives way when both ends have reserved the same key.
        """
        with self._database.transaction():
            rows = {key_id: self._row(peer, key_id) for key_id in key_ids}
            unknown = [key_id for key_id, row in rows.items() if row is None]
            busy = [key_id for key_id, row in rows.items() if row is not None and not _is_available(row, yields)]
            if not unknown and not busy:
                for key_id in key_ids:
                    self._database.execute(
                        "UPDATE keys SET state='assigned', delivery_id=NULL, master=?, assigned_s=? "
                        "WHERE key_id=?",
                        (NO_MASTER, now_s, key_id),
                    )
        return AssignResponse(unknown, busy)

    def read(self, reserved: Sequence[Parts], size_bits: int, now_s: float) -> Pads:
        """Reads reserved pads, which stay reserved. Raises KeyNotFoundError if the peer took one."""
        keys = []
        ages = [0.0]
        for parts in reserved:
            pad = b""
            for key_id in parts.key_ids:
                rows = self._database.execute("SELECT * FROM keys WHERE key_id=? AND state='reserved'", (key_id,))
                if not rows:
                    raise KeyNotFoundError
                pad += self._database.read_key(rows[0])
                ages.append(now_s - rows[0]["distilled_s"])
            keys.append(pad[: size_bits // 8])
        return Pads(keys, max(ages))

    def delete_used(self, reserved: Sequence[Parts]) -> None:
        """Deletes pads that the peer has used."""
        with self._database.transaction():
            self._database.delete([key_id for parts in reserved for key_id in parts.key_ids])

    def take(
        self, peer: str, parts: Sequence[EncryptedShare], size_bits: int, yields: bool, now_s: float
    ) -> Pads | None:
        """Deletes the pads that the peer names and returns them. Returns None and changes nothing if one is in
        use.

        Peers of release 0.1.0 name pads that they have not claimed; `yields` as in `grant`.
        """
        with self._database.transaction():
            return self.take_in_transaction(peer, parts, size_bits, yields, now_s)

    def take_in_transaction(
        self, peer: str, parts: Sequence[EncryptedShare], size_bits: int, yields: bool, now_s: float
    ) -> Pads | None:
        """As `take`, within the caller's transaction."""
        found = [[self._row(peer, key_id) for key_id in part.pads] for part in parts]
        rows = [row for pads in found for row in pads]
        if any(row is None or not (_is_granted(row) or _is_available(row, yields)) for row in rows):
            return None
        age_s = max((now_s - row["distilled_s"] for row in rows if row is not None), default=0.0)
        keys = [b"".join(self._database.take(row) for row in pads if row is not None) for pads in found]
        return Pads([key[: size_bits // 8] for key in keys], age_s)

    def _row(self, peer: str, key_id: str) -> sqlite3.Row | None:
        rows = self._database.execute("SELECT * FROM keys WHERE key_id=? AND peer=?", (key_id, peer))
        return rows[0] if rows else None


def _is_available(row: sqlite3.Row, yields: bool) -> bool:
    return row["state"] in ("offered", "free") or (yields and row["state"] == "reserved")


def _is_granted(row: sqlite3.Row) -> bool:
    return (row["state"], row["master"]) == ("assigned", NO_MASTER)
