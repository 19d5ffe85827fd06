"""The SQLite databases of KMEs and of prefetching nodes, in memory.

A process dies between two callbacks and a transaction lies within one, so the next process finds exactly what was
committed. Faults of the simulated disks do not reach these databases.
"""

import sqlite3
from pathlib import Path


class _LastingConnection(sqlite3.Connection):
    def close(self) -> None:
        """Stays open, because closing would delete the database."""

    def __del__(self) -> None:
        super().close()


class Databases:
    """All databases of a run, by path."""

    def __init__(self) -> None:
        self._connections: dict[Path, sqlite3.Connection] = {}

    def open(self, path: Path) -> sqlite3.Connection:
        """Replaces `qkms_qkd.storage.open_database`."""
        if path not in self._connections:
            connection = sqlite3.connect(
                ":memory:", isolation_level=None, factory=_LastingConnection, check_same_thread=False
            )  # the garbage collector may close it in any thread
            connection.row_factory = sqlite3.Row
            self._connections[path] = connection
        return self._connections[path]

    def delete(self, folder: Path) -> None:
        """Deletes the databases in `folder`."""
        self._connections = {path: each for path, each in self._connections.items() if path.parent != folder}
