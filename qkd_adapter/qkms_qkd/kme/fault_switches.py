"""Faults of a KME as a whole: which ones are active, also after a restart.

Ordering: faults are written to the database before they take effect. `faulty_supply` applies them to responses.
The faults of links belong to `quantum_link`.
"""

import msgspec

from qkms_qkd.kme.faults import KmeFaults
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.worker import Worker


class FaultSwitches:
    """Reads the database, so create it before the worker's first call. Sets the worker's clock error."""

    def __init__(self, database: Database, worker: Worker) -> None:
        self._database = database
        self._worker = worker
        rows = database.execute("SELECT faults FROM kme_faults")
        self._apply(msgspec.json.decode(rows[0]["faults"], type=KmeFaults) if rows else KmeFaults())

    async def set(self, faults: KmeFaults) -> None:
        """Activates exactly these faults."""
        await self._worker.run(self._save, faults)
        self._apply(faults)

    def _apply(self, faults: KmeFaults) -> None:
        self.faults = faults
        self._worker.clock_off_s = faults.clock_s

    def _save(self, faults: KmeFaults) -> None:
        with self._database.transaction():
            self._database.execute("DELETE FROM kme_faults")
            self._database.execute("INSERT INTO kme_faults VALUES (?)", (msgspec.json.encode(faults).decode(),))
