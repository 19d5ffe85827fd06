"""Finds and reads the files of a chain: `{stem}-{number of the first record}.jsonl`, closed ones also with `.gz`.

A closed file may be compressed or removed at any time, also by another process.
"""

import errno
import gzip
import os
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from io import BufferedIOBase
from pathlib import Path

from qkms.audit import MAX_NUMBER
from qkms.fs import lookup

DIGITS = 12
UNREADABLE_REST = b"the rest of this compressed file is damaged"
SUFFIX = ".gz"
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


def segments(folder: Path, stem: str) -> list[Path]:
    """Returns the files of a chain in order. Of a file that exists in both forms, it has the plain one."""
    pattern = f"{stem}-{'[0-9]' * DIGITS}.jsonl"
    # In this order, a file that is compressed meanwhile is found at least once.
    plain = {path.name: path for path in lookup.list_folder(folder, pattern)}
    found = {path.stem: path for path in lookup.list_folder(folder, pattern + SUFFIX)} | plain
    return [found[name] for name in sorted(found)]


def first_of(path: Path) -> int:
    """The number of the first record, according to the file's name."""
    return int(path.name.removesuffix(SUFFIX).removesuffix(".jsonl")[-DIGITS:])


def find_oldest(folder: Path, stem: str) -> int:
    """The number with which the oldest file begins; 0 without files."""
    return next(map(first_of, segments(folder, stem)), 0)


def name_compressed(path: Path) -> Path:
    """The path of a file once it is compressed."""
    return path if path.suffix == SUFFIX else path.with_name(path.name + SUFFIX)


@contextmanager
def open_segment(path: Path) -> Iterator[BufferedIOBase]:
    """Opens the records of a file, also if it was compressed since it was listed. Raises OSError."""
    try:
        stored = path.open("rb")
    except FileNotFoundError:
        stored = (path := name_compressed(path)).open("rb")
    with stored:
        try:
            yield gzip.GzipFile(fileobj=stored) if path.suffix == SUFFIX else stored
        except (gzip.BadGzipFile, EOFError, zlib.error):
            raise OSError(errno.EBADMSG, "the compressed data is damaged", str(path)) from None


def read_segment(path: Path) -> bytes:
    """Returns all records of a file. Raises OSError."""
    with open_segment(path) as file:
        return file.read()


def lines_after(folder: Path, stem: str, after: int) -> Iterator[Line]:
    """Yields the complete lines of a chain as they are on disk, from record `after` + 1.

    Numbers them by position, starting from the number in the file name. One invalid line stands for the unreadable
    rest of a compressed file. Raises OSError.
    """
    files = segments(folder, stem)
    ends = [*(first_of(path) - 1 for path in files[1:]), MAX_NUMBER]
    for path, end in zip(files, ends, strict=False):
        if end <= after:
            continue
        first = first_of(path)
        number = max(after, first_of(path) - 1)
        try:
            for line in _read_lines(path, first, after):
                if path.suffix == SUFFIX and line.number > end:  # damage can decompress to further lines
                    break
                number = line.number
                yield line
        except OSError as error:
            if error.errno != errno.EBADMSG:
                raise
            if number < end:
                yield Line(number + 1, UNREADABLE_REST, path, number + 2 - first)


def _read_lines(path: Path, first: int, after: int) -> Iterator[Line]:
    with open_segment(path) as file:
        marks = _marks_of(path, file)
        near = max((mark for mark in marks if mark <= after + 1 - first), default=0)
        file.seek(marks.get(near, 0))
        for place, text in enumerate(_whole_lines(file), start=near + 1):
            if place % MARK_EVERY == 0:
                marks[place] = file.tell()
            if first + place - 1 > after:
                yield Line(first + place - 1, text, path, place)


def _marks_of(path: Path, file: BufferedIOBase) -> dict[int, int]:
    """Where a file continues after so many lines, as far as it has been read, so that nobody counts them again.

    Complete lines never change. A file that is not the same any more gets new marks.
    """
    status = os.fstat(file.fileno())
    known = _MARKS.get(path)
    is_plain = not isinstance(file, gzip.GzipFile)
    if not known or known[0] != status.st_ino or (is_plain and max(known[1].values(), default=0) > status.st_size):
        if len(_MARKS) >= MARKED_FILES:
            _MARKS.clear()
        known = _MARKS[path] = (status.st_ino, {})
    return known[1]


def _whole_lines(file: BufferedIOBase) -> Iterator[bytes]:
    """Yields each complete line, truncated to LINE_BYTES."""
    while kept := file.readline(LINE_BYTES + 1):
        rest = kept
        while rest and not rest.endswith(b"\n"):
            rest = file.readline(LINE_BYTES + 1)
        if rest:
            yield kept[:-1]
