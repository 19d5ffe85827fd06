"""Locks a data folder, so that only one process uses it at a time."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class FolderInUse(Exception):
    """Another process holds the folder."""

    code = "FOLDER_IN_USE"


@contextmanager
def held_folder(folder: Path) -> Iterator[None]:
    """Locks a folder during the block, and creates it if it is missing. Raises FolderInUse, OSError."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor = os.open(folder / "lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise FolderInUse(f"{folder} is in use by another process; stop it, or use another data_dir") from None
        yield
    finally:
        os.close(descriptor)
