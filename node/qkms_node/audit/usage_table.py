"""Stores who has used each key version at this node: one SQLite file beside the audit log.

The table is derived from the log of calls, but outlives that log's budget. Every write also stores up to which
record the calls are counted, so that no crash can count one twice. Every method blocks, and raises sqlite3.Error.
Of those errors, a plain DatabaseError means that the file's content cannot be trusted.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

from qkms.audit import Head

FILE_NAME = "usage.sqlite"
MAX_ROWS = 1_000_000
"""Beyond this, the rows with the oldest last call are dropped, until nine tenths are left."""

_SCHEMA = """
BEGIN;
CREATE TABLE IF NOT EXISTS uses (
    key TEXT, version INTEGER, principal TEXT, method TEXT,
    first_ms INTEGER, last_ms INTEGER, calls INTEGER, failed INTEGER,
    PRIMARY KEY (key, version, principal, method)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS progress (id INTEGER PRIMARY KEY, length INTEGER, digest BLOB, since_ms INTEGER);
CREATE TABLE IF NOT EXISTS removals (node TEXT, revision INTEGER, time_ms INTEGER, PRIMARY KEY (node, revision));
COMMIT;
"""
_ADD = """
INSERT INTO uses VALUES (?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT (key, version, principal, method) DO UPDATE SET
    first_ms = min(first_ms, excluded.first_ms), last_ms = max(last_ms, excluded.last_ms),
    calls = calls + excluded.calls, failed = failed + excluded.failed
"""
_FIND_END = """
SELECT key, version, principal, method FROM uses
WHERE (key, version, principal, method) > (?, ?, ?, ?) AND key <= ?
ORDER BY key, version, principal, method LIMIT 1 OFFSET ?
"""
_SELECT = """
SELECT * FROM uses
WHERE (key, version, principal, method) > (?, ?, ?, ?) AND (key, version, principal, method) <= (?, ?, ?, ?)
    AND (? IN (0, version) OR version = 0) AND principal GLOB ?
ORDER BY key, version, principal, method LIMIT ?
"""
_SKIPPED_PER_ROW = 20
"""SQLite skips this many rows of other principals in the time in which it returns one."""

Position = tuple[str, int, str, str]
"""The first four fields of a row, by which the rows are ordered."""
Addition = tuple[str, int, str, str, int, int, int, int]
"""The fields of a `Row`. A plain tuple is quicker to build and to bind."""


class Row(NamedTuple):
    """The calls of one principal and method for one version. Version 0 stands for an unknown one."""

    key_id: str
    version: int
    principal: str
    method: str
    first_ms: int
    last_ms: int
    calls: int
    failed: int


@dataclass(frozen=True)
class Progress:
    """The table has every call from the time `since_ms` up to the record `counted`."""

    counted: Head
    since_ms: int


@dataclass(frozen=True)
class Wanted:
    """Selects rows. `principal` is a pattern, and an empty field admits all."""

    key_id: str = ""
    version: int = 0
    prefix: str = ""
    principal: str = ""


@dataclass
class UsageTable:
    """The table in an audit folder. Each method opens the file anew, so that it can be deleted at any time."""

    folder: Path
    max_rows: int = MAX_ROWS
    _most_rows: int | None = field(default=None, init=False)
    """An upper bound of the number of rows, which saves counting them after every write."""

    def read_progress(self) -> Progress | None:
        """Returns how far the calls are counted, or None if the table is new."""
        with self._open() as database:
            return _read_progress(database)

    def require_progress(self, expected: Progress) -> None:
        """Raises DatabaseError if the file was deleted or replaced since it had this progress."""
        with self._open() as database:
            _require_progress(database, expected)

    def add(self, rows: Iterable[Addition], before: Progress | None, progress: Progress) -> Progress:
        """Adds the calls that follow `before`, and returns the stored progress.

        That begins later than `progress` if old rows had to make room.
        """
        with self._open() as database:
            _require_progress(database, before)
            # In the order of the keys, each page is read once. Comparing whole rows would take five times as long.
            added = database.executemany(_ADD, sorted(rows, key=itemgetter(0))).rowcount
            if self._most_rows is None or self._most_rows + added > self.max_rows:
                [count] = database.execute("SELECT count(*) FROM uses").fetchone()
            else:
                count = self._most_rows + added
            if count > self.max_rows:
                [dropped_ms] = database.execute(
                    "SELECT last_ms FROM uses ORDER BY last_ms LIMIT 1 OFFSET ?",
                    [count - self.max_rows * 9 // 10 - 1],
                ).fetchone()
                count -= database.execute("DELETE FROM uses WHERE last_ms <= ?", [dropped_ms]).rowcount
                progress = replace(progress, since_ms=max(progress.since_ms, dropped_ms + 1))
            values = (progress.counted.length, progress.counted.digest, progress.since_ms)
            database.execute("INSERT OR REPLACE INTO progress VALUES (0, ?, ?, ?)", values)
        self._most_rows = count
        return progress

    def note_removals(self, removals: Iterable[tuple[str, int]], now_ms: int) -> dict[str, int]:
        """Stores when each removal, a node's id and a revision, was first seen. Returns the last time by node."""
        with self._open() as database:
            known = set(database.execute("SELECT node, revision FROM removals"))
            new = [(*each, now_ms) for each in removals if each not in known]
            database.executemany("INSERT INTO removals VALUES (?, ?, ?)", new)
            return dict(database.execute("SELECT node, max(time_ms) FROM removals GROUP BY node"))

    def select(self, wanted: Wanted, after: Position | None, limit: int) -> tuple[list[Row], Position | None]:
        """Returns up to `limit` rows of a bounded scan, in order, and where to continue if any may be left."""
        start = max(after or ("", -1, "", ""), (wanted.key_id or wanted.prefix, -1, "", ""))
        last = wanted.key_id or wanted.prefix + "\x7f"  # key ids are ASCII
        pattern = wanted.principal.replace("[", "[[]").replace("?", "[?]") or "*"
        scanned = limit * _SKIPPED_PER_ROW if wanted.principal else limit
        with self._open() as database:
            end = database.execute(_FIND_END, (*start, last, scanned - 1)).fetchone()
            values = (*start, *(end or (last, 2**62, "", "")), wanted.version, pattern, limit)
            rows = list(map(Row._make, database.execute(_SELECT, values)))
        return rows, rows[-1][:4] if len(rows) == limit else end

    def find_last_uses(self, key_ids: Sequence[str]) -> list[int]:
        """Returns the time of the last call for each key, or 0."""
        query = "SELECT max(last_ms) FROM uses WHERE key = ?"
        with self._open() as database:
            return [database.execute(query, [each]).fetchone()[0] or 0 for each in key_ids]

    def delete(self) -> None:
        """Deletes a damaged file. Raises OSError."""
        self._most_rows = None
        for name in (f"{FILE_NAME}-journal", FILE_NAME):
            (self.folder / name).unlink(missing_ok=True)

    @contextmanager
    def _open(self) -> Iterator[sqlite3.Connection]:
        """Runs one transaction."""
        path = self.folder / FILE_NAME
        try:
            path.touch(mode=0o600, exist_ok=False)
        except FileExistsError:
            pass
        except OSError as error:
            raise sqlite3.OperationalError(error.strerror) from None
        with closing(sqlite3.connect(path)) as database:
            database.execute("PRAGMA temp_store = MEMORY")  # a node's /tmp may be read-only
            database.executescript(_SCHEMA)
            with database:
                yield database


def _read_progress(database: sqlite3.Connection) -> Progress | None:
    found = database.execute("SELECT length, digest, since_ms FROM progress").fetchone()
    return found and Progress(Head(found[0], found[1]), found[2])


def _require_progress(database: sqlite3.Connection, expected: Progress | None) -> None:
    if _read_progress(database) != expected:
        raise sqlite3.DatabaseError("the file was deleted or replaced while it was in use")
