"""Creates, renames and locks files."""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from qkms.system.syncing import sync

if sys.platform == "win32":
    from qkms.system import windows
else:
    import fcntl
if sys.platform == "darwin":
    from qkms.system import macos

BINARY: int = getattr(os, "O_BINARY", 0)
"""Without this flag of `os.open`, `os.write` on Windows puts a carriage return before each line feed."""
_PAUSE_S = 0.05
_RENAMES = 40
_MACOS_PATH_BYTES = 1024


def create_file(path: Path, mode: int = 0o600) -> int:
    """Creates a file with `mode` from the start, and opens it for writing. Raises OSError, also if it exists.

    If the mode grants others nothing, the file does not inherit its folder's ACL. On macOS and Windows, that ACL
    would override the mode.
    """
    is_private = not mode & 0o077
    if sys.platform == "win32" and is_private:
        return windows.create_private_file(path)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | BINARY, mode)
    if sys.platform == "darwin" and is_private:
        try:
            macos.remove_acl(descriptor)
        except OSError:
            os.close(descriptor)
            path.unlink()
            raise
    return descriptor


def create_folder(folder: Path) -> None:
    """Creates a folder that only its owner can open, and its parents. Raises OSError, also if it exists."""
    if sys.platform == "win32":
        if folder.parent != folder:
            folder.parent.mkdir(parents=True, exist_ok=True)
        windows.create_private_folder(folder)
    else:
        folder.mkdir(mode=0o700, parents=True)
    if sys.platform == "darwin":
        with _opening_folder(folder) as descriptor:
            macos.remove_acl(descriptor)


def replace(source: Path, target: Path) -> None:
    """Renames a file over another one. Raises OSError.

    Windows refuses while a reader or a virus scanner has either file open, so this tries for two seconds there.
    """
    if sys.platform == "win32":
        for _ in range(_RENAMES):
            with suppress(PermissionError):
                source.replace(target)
                return
            time.sleep(_PAUSE_S)
        source.replace(target)
    else:
        source.rename(target)


def sync_folder(folder: Path) -> None:
    """Makes the file names in a folder durable. Raises OSError."""
    if sys.platform == "win32":
        windows.sync_folder(folder)
    else:
        with _opening_folder(folder) as descriptor:
            sync(descriptor)


def get_change_ns(status: os.stat_result) -> int:
    """Returns when a file has last changed. On Windows, st_ctime is the time of its creation."""
    return status.st_mtime_ns if sys.platform == "win32" else status.st_ctime_ns


def find_path(descriptor: int) -> Path:
    """Returns a path at which an open file can be opened again, also for reading. Raises OSError."""
    if sys.platform == "win32":
        path = windows.find_path(descriptor)
    elif sys.platform == "darwin":  # its /dev/fd only duplicates the descriptor
        path = os.fsdecode(fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(_MACOS_PATH_BYTES)).partition(b"\0")[0])
    else:
        path = f"/dev/fd/{descriptor}"
    return Path(path)


def is_terminal(descriptor: int) -> bool:
    """Like `os.isatty`, which on Windows also takes the device NUL for a terminal."""
    if sys.platform == "win32":
        return windows.is_console(descriptor)
    else:  # noqa: RET505
        return os.isatty(descriptor)


def describe_error_code(code: int) -> str:
    """Like `os.strerror`, which on Windows does not know the errors of sockets."""
    if sys.platform == "win32":
        return windows.describe_error_code(code)
    else:  # noqa: RET505
        return os.strerror(code)


def lock(descriptor: int, *, wait: bool = False, shared: bool = False) -> None:
    """Locks an open file until it is closed. Without `wait`, raises BlockingIOError if it is locked."""
    if sys.platform == "win32":
        windows.lock(descriptor, wait=wait, shared=shared)
    else:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))


@contextmanager
def locking_folder(folder: Path, *, wait: bool) -> Iterator[bool]:
    """Locks a folder during the block, and leaves no file behind. Raises OSError.

    Without `wait`, yields False if another process holds the lock.
    """
    if sys.platform == "win32":
        while (held := windows.lock_folder(folder)) is None and wait:
            time.sleep(_PAUSE_S)
        try:
            yield held is not None
        finally:
            if held is not None:
                os.close(held)
    else:
        with _opening_folder(folder) as descriptor:
            try:
                lock(descriptor, wait=wait)
            except BlockingIOError:
                yield False
                return
            try:
                yield True
            finally:
                # Closing is not enough: a process that was forked meanwhile has the same descriptor.
                fcntl.flock(descriptor, fcntl.LOCK_UN)


if sys.platform != "win32":

    @contextmanager
    def _opening_folder(folder: Path) -> Iterator[int]:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            yield descriptor
        finally:
            os.close(descriptor)
