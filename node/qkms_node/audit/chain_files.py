"""Stores a chain of audit records in append-only files: `{stem}-{number of the first record}.jsonl`.

Each line is one record. `write` returns when its lines are on disk. When a file exceeds its size limit, a new one
is started. `open` reads the last file and continues after its last complete record: the remains of a write that
was interrupted by a crash are truncated, because nobody was told that it succeeded. A power loss may also store
the later sectors of that write without an earlier one, which reads as zeros; such an end is moved to a file
`.torn-*`. Any other damaged record that is followed by others is left as it is, and the chain cannot be opened.
Not thread-safe.
"""

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from qkms.audit import AuditBroken, Head, follow, head_of, number_of
from qkms.fs.atomic import replace_durably

_DIGITS = 12
SECTOR_BYTES = 512
LINE_BYTES = 1024 * 1024
"""Longer lines are truncated when read: no record is so long."""
MARK_EVERY = 1_000
MARKED_FILES = 256
_MARKS: dict[Path, tuple[int, dict[int, int]]] = {}


@dataclass(frozen=True)
class Line:
    """A line and its position. `number`: by position, whatever the line claims; `place`: line in `path`, from 1.

    Without a path, the line is in the ledger.
    """

    number: int
    text: bytes
    path: Path | None
    place: int

    @property
    def where(self) -> str:
        """File name and line number."""
        return f"{self.path.name}, line {self.place}" if self.path else "the ledger"


class ChainFiles:
    """The files of one chain. `start` is its head before the first record."""

    def __init__(self, folder: Path, stem: str, start: Head, rotate_bytes: int) -> None:
        self._folder = folder
        self._stem = stem
        self._start = start
        self._rotate_bytes = rotate_bytes
        self._descriptor: int | None = None
        self._size = 0
        self.head = start
        """Head of the chain on disk."""

    @property
    def is_open(self) -> bool:
        """Whether the chain can be written to."""
        return self._descriptor is not None

    def open(self) -> None:
        """Finds the end of the chain. Raises OSError or AuditBroken."""
        self.close()
        self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        files = segments(self._folder, self._stem)
        if not files:
            self.head = self._start
            self._begin(self._start.length + 1)
            return
        path = files[-1]
        data = path.read_bytes()
        hole = _find_hole(data)
        self.head, self._size = _end_of(path, data[:hole], self._start)
        if data[hole:].strip(b"\0"):
            replace_durably(path.with_suffix(f".torn-{self.head.length + 1}"), data[self._size :])
        if not self._size and len(files) > 1:
            # The last file is new and has no record yet: the chain ends in the previous one.
            self.head, _ = _end_of(files[-2], files[-2].read_bytes(), self._start)
        descriptor = os.open(path, os.O_WRONLY | os.O_APPEND)
        if self._size < len(data):
            os.ftruncate(descriptor, self._size)
            os.fsync(descriptor)
        self._descriptor = descriptor

    def write(self, lines: Sequence[bytes], head: Head) -> None:
        """Appends records after which the chain's head is `head`. Raises OSError, and then closes the chain."""
        if self._descriptor is None:
            raise OSError("the audit file is closed")
        try:
            first = number_of(lines[0])
            if self._size >= self._rotate_bytes or first != self.head.length + 1:
                self._begin(first)
            data = b"".join(line + b"\n" for line in lines)
            _write_all(self._descriptor, data)
            os.fdatasync(self._descriptor)
        except OSError:
            # Nobody was told that these lines were written: they must not reappear after a restart.
            with suppress(OSError):
                os.ftruncate(self._descriptor, self._size)
            self.close()
            raise
        self._size += len(data)
        self.head = head

    def close(self) -> None:
        """Closes the file; `open` continues the chain."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def _begin(self, first: int) -> None:
        path = self._folder / f"{self._stem}-{first:0{_DIGITS}d}.jsonl"
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self.close()
        self._descriptor, self._size = descriptor, 0
        folder = os.open(self._folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)


def segments(folder: Path, stem: str) -> list[Path]:
    """Returns the files of a chain in order."""
    return sorted(folder.glob(f"{stem}-{'[0-9]' * _DIGITS}.jsonl"))


def lines_after(folder: Path, stem: str, after: int) -> Iterator[Line]:
    """Yields the complete lines of a chain as they are on disk, from record `after` + 1.

    Numbers them by position, starting from the number in the file name. Raises OSError.
    """
    files = segments(folder, stem)
    firsts = [int(path.stem.removeprefix(f"{stem}-")) for path in files]
    for position, path in enumerate(files):
        if position + 1 < len(files) and firsts[position + 1] <= after + 1:
            continue
        with path.open("rb") as file:
            marks = _marks_of(path, file)
            near = max((mark for mark in marks if mark <= after + 1 - firsts[position]), default=0)
            file.seek(marks.get(near, 0))
            for place, text in enumerate(_whole_lines(file), start=near + 1):
                if place % MARK_EVERY == 0:
                    marks[place] = file.tell()
                number = firsts[position] + place - 1
                if number > after:
                    yield Line(number, text, path, place)


def _marks_of(path: Path, file: BinaryIO) -> dict[int, int]:
    """Where a file continues after so many lines, as far as it has been read, so that nobody counts them again.

    Complete lines never change. A file that is not the same any more gets new marks.
    """
    status = os.fstat(file.fileno())
    known = _MARKS.get(path)
    if known is None or known[0] != status.st_ino or max(known[1].values(), default=0) > status.st_size:
        if len(_MARKS) >= MARKED_FILES:
            _MARKS.clear()
        known = _MARKS[path] = (status.st_ino, {})
    return known[1]


def _whole_lines(file: BinaryIO) -> Iterator[bytes]:
    """Yields each complete line, truncated to LINE_BYTES."""
    while kept := file.readline(LINE_BYTES + 1):
        rest = kept
        while rest and not rest.endswith(b"\n"):
            rest = file.readline(LINE_BYTES + 1)
        if rest:
            yield kept[:-1]


def _find_hole(data: bytes) -> int:
    """Where the first unwritten sector begins, or else the end. No record has a zero byte."""
    zeros = re.search(rb"\0+", data)
    if zeros is None or (zeros.end() % SECTOR_BYTES and len(zeros[0]) < SECTOR_BYTES):
        return len(data)
    return zeros.start()


def _end_of(path: Path, data: bytes, start: Head) -> tuple[Head, int]:
    """Returns the head after the last complete record of a file, and the size up to it."""
    head, size, end = start, 0, data.rfind(b"\n") + 1
    lines = data[:end].split(b"\n")[:-1]
    for position, line in enumerate(lines):
        try:
            # `verify` checks that the first record follows the previous file; check only the others here.
            first = not size and number_of(line) != start.length + 1
            head = head_of(line) if first else follow(head, line)
        except AuditBroken as broken:
            if any(number_of(later) > head.length for later in lines[position + 1 :]):
                where = Line(broken.number, line, path, position + 1).where
                raise AuditBroken(broken.number, f"{broken.problem} ({where})") from None
            break
        size += len(line) + 1
    return head, size


def _write_all(descriptor: int, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(descriptor, rest) :]
