"""File names as command line arguments. The file name "-" means stdin or stdout.

A name that may be "-" stays a string, because `Path` turns "./-" into "-".
"""

import sys
from pathlib import Path

from qkms.fs.redaction import redact

STREAM = "-"
NO_STREAM = "must be a path on disk, but - means stdin or stdout; write ./- for that name"


def read_input(name: str | Path) -> bytes:
    """Reads a file, or stdin for the string "-". Raises OSError."""
    return sys.stdin.buffer.read() if name == STREAM else Path(name).read_bytes()


def describe_input(name: str | Path) -> str:
    """Names an input in a message, unless it looks like a secret given in place of a file name."""
    return "stdin" if name == STREAM else redact(str(name))
