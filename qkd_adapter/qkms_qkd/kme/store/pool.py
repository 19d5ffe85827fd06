"""Key store of a KME as SAEs use it: reserve and deliver for the master, assign and take for the slave.

Each method is one transaction on the rows described in `database`, unless it says otherwise. A delivery larger
than a stored key joins several keys (its parts); a smaller one cuts a key. `direct_keys` asks the peer, and
`uncollected_keys` decides who may collect.
"""

import sqlite3
import uuid
from collections.abc import Collection, Iterable, Sequence

from qkms_qkd.kme.messages.link import Assign, AssignResponse, Parts
from qkms_qkd.kme.store.database import Database
from qkms_qkd.link import QkdKey
from qkms_qkd.serving.supply import SuppliedKey

NO_MASTER = ""
"""Master and slave of keys reserved as pads. No SAE gets such a key, because it may have encrypted something."""
_ASSIGNABLE = frozenset({"offered", "free"})


class TooFewKeysError(Exception):
    """The pool has fewer free keys than needed; the message gives both numbers."""


def stored_keys(size_bits: int, key_bits: int) -> int:
    """The number of stored keys of `key_bits` that one key of `size_bits` takes."""
    return -(-size_bits // key_bits)


class KeyNotFoundError(Exception):
    """This key_ID is not assigned to anybody here."""


class Pool:
    """The keys of every link of one KME."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def free(self, peer: str) -> int:
        """The number of keys of this link that can be drawn."""
        [row] = self._database.execute("SELECT COUNT(*) AS free FROM keys WHERE peer=? AND state='free'", (peer,))
        return int(row["free"])

    def reserve(
        self, peer: str, demand: Assign, number: int, parity: int, excluding: Collection[str]
    ) -> list[Parts]:
        """Reserves free keys for `number` deliveries like `demand`. Raises TooFewKeysError.

        Keys whose seq has this parity come first. The two ends prefer different parities, so they seldom collide.
        """
        parts = stored_keys(demand.size_bits, self._database.key_bits)
        with self._database.transaction():
            rows = self._database.execute(
                "SELECT key_id FROM keys WHERE peer=? AND state='free' ORDER BY (seq % 2 = ?) DESC, seq",
                (peer, parity),
            )
            found = [row["key_id"] for row in rows if row["key_id"] not in excluding]
            if len(found) < number * parts:
                raise TooFewKeysError(f"{number * parts} stored keys are needed and {len(found)} are free")
            deliveries = [
                Parts(str(uuid.uuid4()) if parts > 1 else found[i * parts], found[i * parts : (i + 1) * parts])
                for i in range(number)
            ]
            for delivery in deliveries:
                self._mark("reserved", demand, delivery, None)
        return deliveries

    def release(self, deliveries: Collection[Parts], unknown_there: Collection[str]) -> None:
        """Frees reserved keys. Deletes those that the peer does not hold.

        A key that the peer drew in the meantime is no longer reserved and stays as it is.
        """
        with self._database.transaction():
            for delivery in deliveries:
                reserved = [key_id for key_id in delivery.key_ids if self._is_reserved(key_id)]
                self._database.delete([key_id for key_id in reserved if key_id in unknown_there])
                self._database.execute_for("UPDATE keys SET state='free' WHERE key_id=?", reserved)

    def abandon(self, deliveries: Collection[Parts]) -> None:
        """Marks reserved keys for discarding at both ends, because the peer may have assigned them."""
        with self._database.transaction():
            for delivery in deliveries:
                self._database.execute_for(
                    "UPDATE keys SET state='discarding' WHERE key_id=? AND state='reserved'", delivery.key_ids
                )

    def assign(self, peer: str, demand: Assign, yields: bool, now_s: float) -> AssignResponse:
        """Holds the peer's deliveries for their slave. Repeating a call changes nothing.

        `yields`: this end gives way when both ends draw the same key at once, but not if the key is a pad here.
        """
        unknown: list[str] = []
        busy: list[str] = []
        with self._database.transaction():
            for delivery in demand.deliveries:
                for key_id in delivery.key_ids:
                    row = self._row(peer, key_id)
                    if row is None:
                        unknown.append(key_id)
                    elif not _assignable(row, demand, delivery, yields):
                        busy.append(key_id)
            if not unknown and not busy:
                for delivery in demand.deliveries:
                    self._mark("assigned", demand, delivery, now_s)
        return AssignResponse(unknown, busy)

    def deliver(self, deliveries: Sequence[Parts], now_s: float) -> list[QkdKey]:
        """Deletes the reserved keys here and returns them. Raises KeyNotFoundError if one was discarded."""
        with self._database.transaction():
            return [self._take(delivery.delivery_id, "reserved", now_s) for delivery in deliveries]

    def holders(self, delivery_id: str) -> list[tuple[str, str]]:
        """The master and slave of an assigned delivery; empty if it is unknown.

        Runs in the caller's transaction, as does `take`.
        """
        rows = self._database.execute(
            "SELECT DISTINCT master, slave FROM keys WHERE delivery_id=? AND state='assigned'", (delivery_id,)
        )
        return [(row["master"], row["slave"]) for row in rows]

    def take(self, delivery_id: str, now_s: float) -> SuppliedKey:
        """Deletes an assigned delivery here and returns it."""
        return describe_key(self._take(delivery_id, "assigned", now_s))

    def expire(self, before_s: float) -> int:
        """Deletes keys that were assigned before this time and never collected; returns their number."""
        with self._database.transaction():
            rows = self._database.execute(
                "SELECT key_id FROM keys WHERE state='assigned' AND assigned_s<?", (before_s,)
            )
            self._database.delete([row["key_id"] for row in rows])
        return len(rows)

    def _row(self, peer: str, key_id: str) -> sqlite3.Row | None:
        rows = self._database.execute("SELECT * FROM keys WHERE key_id=? AND peer=?", (key_id, peer))
        return rows[0] if rows else None

    def _is_reserved(self, key_id: str) -> bool:
        return bool(self._database.execute("SELECT 1 FROM keys WHERE key_id=? AND state='reserved'", (key_id,)))

    def _mark(self, state: str, demand: Assign, delivery: Parts, now_s: float | None) -> None:
        for part, key_id in enumerate(delivery.key_ids):
            self._database.execute(
                "UPDATE keys SET state=?, delivery_id=?, part=?, size_bits=?, master=?, slave=?, assigned_s=? "
                "WHERE key_id=?",
                (state, delivery.delivery_id, part, demand.size_bits, demand.master, demand.slave, now_s, key_id),
            )

    def _take(self, delivery_id: str, state: str, now_s: float) -> QkdKey:
        rows = self._database.execute(
            "SELECT * FROM keys WHERE delivery_id=? AND state=? ORDER BY part", (delivery_id, state)
        )
        key = b"".join(self._database.take(row) for row in rows)
        if not rows or len(key) * 8 < rows[0]["size_bits"]:
            raise KeyNotFoundError
        oldest_s = min(row["distilled_s"] for row in rows)
        return QkdKey(delivery_id, key[: rows[0]["size_bits"] // 8], max(0.0, now_s - oldest_s))


def _assignable(row: sqlite3.Row, demand: Assign, delivery: Parts, yields: bool) -> bool:
    if row["state"] in _ASSIGNABLE:
        return True
    if row["state"] == "reserved":
        return yields and row["master"] != NO_MASTER
    return bool(
        row["state"] == "assigned"
        and (row["delivery_id"], row["master"], row["slave"])
        == (delivery.delivery_id, demand.master, demand.slave)
    )


def describe_key(key: QkdKey, disjoint_routes: int = 1) -> SuppliedKey:
    """The key with its `key_extension`: `age_s`, and the relays of a relayed key.

    `relays` are all sites that handled the key or a share of it. As many of them as `disjoint_routes` must
    collude to learn the key.
    """
    extension: dict[str, object] = {"age_s": round(key.age_s or 0.0, 3)}
    if key.relays:
        extension |= {"relays": list(key.relays), "disjoint_routes": disjoint_routes}
    return SuppliedKey(key, extension)


def describe_relayed_key(
    key_id: str, key: bytes, age_s: float, relays: Iterable[str], disjoint_routes: int
) -> SuppliedKey:
    """A key that passed these relays."""
    return describe_key(QkdKey(key_id, key, max(0.0, age_s), tuple(sorted(set(relays)))), disjoint_routes)
