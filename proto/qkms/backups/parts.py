"""Names the parts of a log that is stored without ever extending a file: `STEM@FIRST-LAST.SUFFIX`.

A part has the frames or records with those numbers. It gets its name when it is complete. Parts may overlap.
"""

import re
from array import array
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from qkms.fs import lookup

_NAME = re.compile(r"(.+)@([0-9]{12})-([0-9]{12})")


class Part(NamedTuple):
    """A file of the log `stem`, with the numbers from `first` to `last`."""

    stem: str
    first: int
    last: int
    path: Path

    @property
    def span(self) -> int:
        """How many numbers it has."""
        return self.last - self.first + 1

    def covers(self, other: Part) -> bool:
        """Whether another part of the same log adds nothing to this one."""
        return self.first <= other.first and other.last <= self.last and self != other


def name_part(folder: Path, stem: str, first: int, last: int, suffix: str) -> Part:
    """Returns the part with these numbers."""
    return Part(stem, first, last, folder / f"{stem}@{first:012d}-{last:012d}{suffix}")


def parse_part(path: Path) -> Part | None:
    """Returns None for another name, such as that of a file to which release 0.4.0 appends."""
    match = _NAME.fullmatch(path.stem)
    return Part(match[1], int(match[2]), int(match[3]), path) if match else None


class PartIndex:
    """The names of the files in a folder that have this prefix and suffix. Raises OSError.

    Nodes delete the small parts that they have joined, but a copy that deletes nothing may keep millions. So this
    holds only two numbers for each part, and opens no file.
    """

    def __init__(self, folder: Path, prefix: str, suffix: str) -> None:
        self._folder = folder
        self._suffix = suffix
        self._numbers: defaultdict[str, array[int]] = defaultdict(lambda: array("q"))
        self._others: list[Path] = []
        for name in lookup.scan_names(folder):
            if not (name.startswith(prefix) and name.endswith(suffix)):
                continue
            if match := _NAME.fullmatch(name.removesuffix(suffix)):
                self._numbers[match[1]].extend((int(match[2]), int(match[3])))
            else:
                self._others.append(folder / name)

    def visit(self, read: Callable[[Path], bool]) -> None:
        """Calls `read` for each file, in a fixed order, but not for the parts within one for which it was true.

        Of the parts 1-1, 1-3, 2-2, 3-3 and 4-4, it reads 1-3 and 4-4. If `read` is false for 1-3, as for a damaged
        file, it reads all five.
        """
        for path in sorted(self._others):
            read(path)
        for stem, numbers in sorted(self._numbers.items()):
            reached = -1
            ranges = zip(numbers[::2], numbers[1::2], strict=True)
            for first, last in sorted(ranges, key=lambda each: (each[0], -each[1])):
                if last > reached and read(name_part(self._folder, stem, first, last, self._suffix).path):
                    reached = last
