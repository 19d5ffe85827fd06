"""Names the parts of a log that is stored without ever extending a file: `STEM@FIRST-LAST.SUFFIX`.

A part has the frames or records with those numbers. It gets its name when it is complete. Parts may overlap.
"""

import re
from pathlib import Path
from typing import NamedTuple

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

    def covers(self, other: "Part") -> bool:
        """Whether another part of the same log adds nothing to this one."""
        return self.first <= other.first and other.last <= self.last and self != other


def name_part(folder: Path, stem: str, first: int, last: int, suffix: str) -> Part:
    """Returns the part with these numbers."""
    return Part(stem, first, last, folder / f"{stem}@{first:012d}-{last:012d}{suffix}")


def parse_part(path: Path) -> Part | None:
    """Returns None for another name, such as that of a file to which release 0.4.0 appends."""
    match = _NAME.fullmatch(path.stem)
    return Part(match[1], int(match[2]), int(match[3]), path) if match else None
