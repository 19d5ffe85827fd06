"""Stores blocks of bytes in unnamed files. They are freed with the process, or earlier when no longer needed."""

import os
import tempfile
from functools import partial
from pathlib import Path

FILE_BYTES = 64 * 1024 * 1024


class _File:
    """An unnamed file. Its space is freed when none of its blocks is referenced."""

    def __init__(self, folder: Path) -> None:
        self.descriptor, name = tempfile.mkstemp(prefix="scratch-", dir=folder)
        Path(name).unlink()
        self.size = 0

    def read(self, at: int, size: int) -> bytes:
        return os.pread(self.descriptor, size, at)

    def __del__(self) -> None:
        os.close(self.descriptor)


class Scratch:
    """Writes blocks to unnamed files in a folder. Only one thread may write at a time; any may read."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._file: _File | None = None

    def keep(self, data: bytes) -> partial[bytes]:
        """Writes a block; returns a function that reads it. Raises OSError."""
        if self._file is None or self._file.size >= FILE_BYTES:
            self._file = _File(self._folder)
        file = self._file
        at = self._file.size
        left = memoryview(data)
        while left:
            left = left[os.pwrite(file.descriptor, left, file.size + len(data) - len(left)) :]
        file.size += len(data)
        return partial(file.read, at, len(data))
