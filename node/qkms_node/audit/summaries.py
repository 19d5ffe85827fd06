"""Summarizes each closed audit file, so that a query can skip the files in which nothing can match.

A summary has the earliest and the latest time of the file's records, and their methods and codes. It assumes no
order of the times. If the clock was set back, and a file has records of 10:00, 11:00 and 09:00, then its summary
says 09:00 to 11:00, and every query that overlaps this period reads the whole file.

Summaries are only a cache, in the subfolder `summaries`. Queries read every file that has none, and so they
still report its damage. A summary exists only for an intact file, and counts only while that file keeps its
inode, size and change time.
"""

import gzip
import os
import threading
import zlib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import structlog

from qkms.audit import AuditBroken, Head, head_of
from qkms.fs import lookup
from qkms_node.audit.records import decode_fields, decode_intact
from qkms_node.audit.segments import (
    BLOCK_BYTES,
    Stamp,
    first_of,
    name_compressed,
    open_segment,
    read_block,
    segments,
    stamp_of,
)
from qkms_qkd.unreadable import UNREADABLE

log = structlog.get_logger(__name__)

FOLDER = "summaries"
MAX_NAME_BYTES = 16_384
"""A file gets no summary if its distinct methods and codes are longer than this together."""
FILES_AT_ONCE = 4
"""How many files of unknown content one update reads, because reading them slows the node's calls."""


class Summary(msgspec.Struct):
    """Describes consecutive intact records.

    Attributes:
        first_line: The first record, with which a query checks that the file continues the previous one.
        end: The head of the chain after the last record.
        checksum: The CRC-32 of the lines, by which the file is recognized after it was compressed or copied.
        stamp: The stamp of the file when it last had these lines.
    """

    first_line: bytes
    end: Head
    earliest_ms: int
    latest_ms: int
    methods: set[str]
    codes: set[str]
    checksum: int = 0
    stamp: Stamp | None = None

    @property
    def is_small(self) -> bool:
        """Whether the summary is small enough to keep."""
        return sum(map(len, self.methods | self.codes)) <= MAX_NAME_BYTES

    def add_record(self, time_ms: int, method: str, code: str) -> None:
        """Widens the summary so that it covers a record."""
        if time_ms > self.latest_ms:
            self.latest_ms = time_ms
        elif time_ms < self.earliest_ms:
            self.earliest_ms = time_ms
        self.methods.add(method)
        self.codes.add(code)

    def add_lines(self, lines: Sequence[bytes], end: Head) -> None:
        """Continues the checksum, and moves the end."""
        self.checksum = zlib.crc32(b"\n".join([*lines, b""]), self.checksum)
        self.end = end


class Summaries:
    """The summaries of both chains in an audit folder. Every method but `note_written` blocks."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.RLock()
        self._known: dict[str, Summary | None] = {}
        self._written: dict[str, Summary] = {}
        self._unsuitable: dict[str, Stamp] = {}

    def note_written(
        self, path: Path, records: Sequence[Mapping[str, Any]], lines: Sequence[bytes], end: Head
    ) -> None:
        """Takes note of a write to the open file, which saves decoding that file once it is closed."""
        name = _name_summary(path)
        summary = self._written.get(name)
        if summary is None:
            time_ms = records[0].get("time_ms", 0)
            summary = self._written[name] = Summary(lines[0], end, time_ms, time_ms, set(), set())
        for record in records:
            summary.add_record(record.get("time_ms", 0), record.get("method", ""), record.get("code", ""))
        summary.add_lines(lines, end)

    def note_compressed(self, path: Path) -> None:
        """Summarizes a file that this node has just compressed, without reading it again. Raises OSError.

        A gzip file ends with the CRC-32 of its content, and then its length.
        """
        name = _name_summary(path)
        if (summary := self._written.pop(name, None)) is None:
            return
        with name_compressed(path).open("rb") as file:
            summary.stamp = stamp_of(os.fstat(file.fileno()))
            file.seek(-8, os.SEEK_END)
            if file.read(4) == summary.checksum.to_bytes(4, "little") and summary.is_small:
                self._store(name, summary)

    def find(self, path: Path) -> Summary | None:
        """Returns the summary of a closed file, unless the file has changed since, or cannot be examined."""
        summary = self._load(_name_summary(path))
        with suppress(OSError):
            if summary is not None and summary.stamp == stamp_of(path.stat()):
                return summary
        return None

    def discard(self, path: Path) -> None:
        """Makes queries read a file again. A faulty disk can damage a file without changing its stamp."""
        self._store(_name_summary(path), None)

    def update(self, stem: str) -> bool:
        """Summarizes closed files of a chain, newest first. Returns whether some are left. Raises OSError."""
        self._forget_removed(stem)
        allowance = FILES_AT_ONCE
        for path in reversed(segments(self._folder, stem)[:-1]):
            name = _name_summary(path)
            written = self._written.pop(name, None)
            with suppress(FileNotFoundError):  # it was archived meanwhile
                if self.find(path) or self._unsuitable.get(name) == stamp_of(path.stat()):
                    continue
                if written is None:
                    if not allowance:
                        return True
                    allowance -= 1
                self._summarize(path, written or self._load(name))
        return False

    def rebuild(self, paths: Iterable[Path]) -> None:
        """Summarizes closed files from their records alone, so that no false summary outlasts a verification."""
        for path in paths:
            if (earlier := self.find(path)) is None:
                self.discard(path)  # or `update` could accept a stored one by its checksum
                continue
            with suppress(OSError):  # then `find` cannot examine the file either
                if self._summarize(path, None) != earlier and lookup.exists(path):
                    log.error("audit.summary_wrong", file=str(path))

    def _summarize(self, path: Path, expected: Summary | None) -> Summary | None:
        """Stores and returns the summary of a file. It decodes the file unless that has the `expected` lines."""
        name = _name_summary(path)
        stamp = stamp_of(path.stat())  # before reading, so that a change in between invalidates the summary
        summary = None
        with suppress(OSError, AuditBroken, *UNREADABLE):
            summary = expected if expected and expected.checksum == _compute_checksum(path) else _scan(path)
        if summary is not None and summary.is_small:
            summary.stamp = stamp
        else:
            summary = None
            self._unsuitable[name] = stamp
        self._store(name, summary)
        return summary

    def _load(self, name: str) -> Summary | None:
        with self._lock:
            if name not in self._known:
                self._known[name] = None
                with suppress(OSError, EOFError, zlib.error, *UNREADABLE):
                    text = gzip.decompress((self._folder / FOLDER / name).read_bytes())
                    self._known[name] = msgspec.json.decode(text, type=Summary)
            return self._known[name]

    def _store(self, name: str, summary: Summary | None) -> None:
        """Replaces or removes a summary. It needs no sync, because gzip's checksum reveals a torn file."""
        path = self._folder / FOLDER / name
        with self._lock, suppress(OSError):  # on a full disk, the summary stays in memory
            self._known[name] = summary
            path.unlink(missing_ok=True)
            if summary is not None:
                path.parent.mkdir(mode=0o700, exist_ok=True)
                path.touch(mode=0o600)
                path.write_bytes(gzip.compress(msgspec.json.encode(summary, order="deterministic"), mtime=0))

    def _forget_removed(self, stem: str) -> None:
        names = {*self._known, *self._written}  # before the listing, which then has the file of each
        with suppress(OSError):
            names.update(path.name for path in lookup.list_folder(self._folder / FOLDER))
        for name in sorted(names - set(map(_name_summary, segments(self._folder, stem)))):
            if name.startswith(f"{stem}-"):
                with self._lock:
                    self._store(name, None)
                    del self._known[name]
                self._written.pop(name, None)
                self._unsuitable.pop(name, None)


def _name_summary(path: Path) -> str:
    """Returns the same name for the plain and the compressed form of a file."""
    return f"{path.name.partition('.')[0]}.json.gz"


def _compute_checksum(path: Path) -> int:
    checksum = 0
    with open_segment(path) as file:
        while data := file.read(BLOCK_BYTES):
            checksum = zlib.crc32(data, checksum)
    return checksum


def _scan(path: Path) -> Summary | None:
    """Checks and summarizes every record of a file. For a damaged file, it returns None or raises."""
    with open_segment(path) as file:
        line = file.readline(BLOCK_BYTES)
        head = head_of(line[:-1])
        first = decode_fields(line)
        if head.length != first_of(path) or not line.endswith(b"\n"):
            return None
        summary = Summary(line[:-1], head, first.time_ms, first.time_ms, {first.method}, {first.code})
        summary.add_lines([summary.first_line], head)
        while True:
            lines, error = read_block(file)
            records = list(decode_intact(summary.end, lines))
            if error is not None or len(records) < len(lines):
                return None
            if not lines:
                return summary
            for record in records:
                summary.add_record(record.time_ms, record.method, record.code)
            summary.add_lines(lines, head_of(lines[-1]))
