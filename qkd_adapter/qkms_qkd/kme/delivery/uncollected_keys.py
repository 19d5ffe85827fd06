"""Keys that wait at a KME for its SAEs: deliveries of direct links and relayed keys.

Each method is one transaction over both stores (`pool`, `network.shares`).
"""

from collections.abc import Sequence

from qkms_qkd.kme.network.shares import ShareStore
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.pool import KeyNotFoundError, Pool
from qkms_qkd.serving.supply import SuppliedKey, WrongSizeError


class WrongPartyError(Exception):
    """The key is here, but for another master or slave."""


class UncollectedKeys:
    """Keys drawn elsewhere for the SAEs of this KME."""

    def __init__(self, database: Database, pool: Pool, shares: ShareStore) -> None:
        self._database = database
        self._pool = pool
        self._shares = shares

    def collect(
        self, master: str, slave: str, delivery_ids: Sequence[str], now_s: float, size_bits: int | None = None
    ) -> list[SuppliedKey]:
        """Deletes the keys that `master` drew for `slave` here and returns them; all or none.

        Raises KeyNotFoundError, WrongPartyError, WrongSizeError.
        """
        with self._database.transaction():
            direct = {key_id: self._pool.holders(key_id) for key_id in delivery_ids}
            relayed = {key_id: self._shares.masters(key_id) for key_id in delivery_ids}
            if not all(direct[key_id] or relayed[key_id] for key_id in delivery_ids):
                raise KeyNotFoundError
            if any((master, slave) not in direct[key_id] + relayed[key_id] for key_id in delivery_ids):
                raise WrongPartyError
            taken = [
                self._pool.take(key_id, now_s) if direct[key_id] else self._shares.take(key_id, slave, now_s)
                for key_id in delivery_ids
            ]
            for each in taken:
                if size_bits not in (None, drawn := 8 * len(each.key.key)):
                    raise WrongSizeError(drawn)  # rolls back
            return taken

    def expire(self, before_s: float) -> int:
        """Deletes keys that arrived before this time and were never collected; returns the number of rows."""
        return self._pool.expire(before_s) + self._shares.expire(before_s)
