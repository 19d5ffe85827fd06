"""Durations and file names as command line arguments. The file name "-" means stdin or stdout.

A name that may be "-" stays a string, because `Path` turns "./-" into "-".
"""

import sys
from argparse import ArgumentTypeError
from dataclasses import dataclass
from pathlib import Path

from qkms.durations import parse_duration
from qkms.fs.redaction import redact

STREAM = "-"
NO_STREAM = "must be a path on disk, but - means stdin or stdout; write ./- for that name"


@dataclass(frozen=True)
class DurationArgument:
    """argparse type of a duration; the value, like a bare number, is in `unit`."""

    unit: str = "s"

    def __call__(self, text: str) -> float:
        """Parses the duration. Raises ArgumentTypeError."""
        try:
            return parse_duration(text, self.unit)
        except ValueError as error:
            raise ArgumentTypeError(f"{text!r} {error}") from None


def parse_disk_path(name: str) -> Path:
    """argparse type of a path that no stream can replace, such as a folder or a file that is reloaded."""
    if name == STREAM:
        raise ArgumentTypeError(NO_STREAM)
    return Path(name)


def read_input(name: str | Path) -> bytes:
    """Reads a file, or stdin for the string "-". Raises OSError."""
    return sys.stdin.buffer.read() if name == STREAM else Path(name).read_bytes()


def describe_input(name: str | Path) -> str:
    """Names an input in a message, unless it looks like a secret given in place of a file name."""
    return "stdin" if name == STREAM else redact(str(name))
