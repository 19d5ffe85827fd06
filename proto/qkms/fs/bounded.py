"""Reads whole inputs up to a limit, so that the wrong file or an endless pipe cannot exhaust the memory."""

import errno
from pathlib import Path
from typing import BinaryIO

MAX_INPUT_BYTES = 64 * 1024 * 1024
"""For inputs without a limit of their own, such as keys, certificates and settings."""
_CHUNK_BYTES = 1024 * 1024


class InputTooLarge(OSError):
    """The input goes on beyond the limit."""


def read_bounded(file: BinaryIO, limit: int = MAX_INPUT_BYTES) -> bytes:
    """Reads to the end, and at most one byte past `limit`. Raises InputTooLarge, or another OSError."""
    chunks = []
    left = limit + 1
    while chunk := file.read(asked := min(left, _CHUNK_BYTES)):
        chunks.append(chunk)
        if not (left := left - len(chunk)):
            raise InputTooLarge(errno.EFBIG, f"it has more than {limit} bytes", getattr(file, "name", None))
        if len(chunk) < asked and file.isatty():  # another read would wait for a second Ctrl-D
            break
    return b"".join(chunks)


def read_file(path: Path, limit: int = MAX_INPUT_BYTES) -> bytes:
    """Like `read_bounded`, for a name."""
    with path.open("rb") as file:
        return read_bounded(file, limit)
