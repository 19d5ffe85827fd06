"""Replaces a file with streamed content. After an error or a crash, it has the old content or all of the new."""

import errno
import fcntl
import os
import re
import secrets
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from qkms.fs.atomic import sync_folder
from qkms.fs.targets import resolve_target

TEMPORARY = re.compile(r"\.qkms-[0-9a-f]{16}")
"""Name of a file that is not complete. Only a killed process leaves one behind."""
_ACL = "system.posix_acl_access"


class Original:
    """A file that is open for reading, and will be replaced by a changed copy. `path` has no symbolic links."""

    def __init__(self, path: Path, stream: BinaryIO) -> None:
        self.path = path
        self._stream = stream  # not its descriptor: a cancelled task closes it while its thread runs on
        self.status = os.fstat(stream.fileno())

    def copy_attributes(self, copy: int) -> None:
        """Gives the copy the same owner, extended attributes and mode. Raises OSError if access would differ.

        Not the time of modification: the size often stays the same, so rsync would not see the change.
        """
        owner = (self.status.st_uid, self.status.st_gid)
        present = os.fstat(copy)
        if owner != (present.st_uid, present.st_gid):
            try:
                os.fchown(copy, *owner)
            except PermissionError:
                reason = "cannot keep its owner and group; run this as its owner, or as root"
                raise PermissionError(errno.EPERM, reason, str(self.path)) from None
        if _ACL in _list_attributes(copy):  # inherited from the folder
            os.removexattr(copy, _ACL)
        os.fchmod(copy, 0o600)  # attributes need permission to write, which an ACL or the umask may have removed
        for name in sorted(_list_attributes(self._stream.fileno()), key=_ACL.__eq__):
            try:
                os.setxattr(copy, name, os.getxattr(self._stream.fileno(), name))
            except OSError as error:
                if not name.startswith("security."):  # the system sets these itself
                    reason = f"cannot keep its attribute {name}: {error.strerror}"
                    raise OSError(error.errno, reason, str(self.path)) from None
        os.fchmod(copy, stat.S_IMODE(self.status.st_mode))

    def require_unchanged(self) -> None:
        """Raises OSError if the file has changed. Locks it until it is closed, against a second rewrap."""
        try:
            fcntl.flock(self._stream.fileno(), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OSError(errno.EBUSY, "locked by another process; try again", str(self.path)) from None
        except OSError:
            pass  # NFS locks only files that are open for writing
        if _identify(self.path.lstat()) != _identify(self.status):
            raise OSError(errno.EBUSY, "changed by another process meanwhile; try again", str(self.path))


@contextmanager
def open_replacement(target: Path, original: Original | None = None) -> Iterator[BinaryIO]:
    """Yields a temporary file beside `target`, which replaces it at the end. Raises OSError.

    It has mode 0600, or the attributes of the `original`. A symbolic link at `target` is written through.
    """
    if original is None:
        target = resolve_target(target)
    temporary = target.with_name(f".qkms-{secrets.token_hex(8)}")
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        raise OSError(error.errno, f"cannot write in its folder: {error.strerror}", str(target)) from None
    try:
        with os.fdopen(descriptor, "wb") as stream:
            if original is not None:
                original.copy_attributes(descriptor)
            yield stream
            stream.flush()
            os.fsync(descriptor)
        if original is not None:
            original.require_unchanged()
        temporary.replace(target)
    finally:
        temporary.unlink(missing_ok=True)
    try:
        sync_folder(target.parent)
    except OSError as error:
        if error.errno == errno.EIO:  # others: the folder cannot be read, or its file system syncs none
            raise


def _identify(status: os.stat_result) -> tuple[int, ...]:
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def _list_attributes(descriptor: int) -> list[str]:
    with suppress(AttributeError, OSError):  # not Linux, or a file system without them
        return os.listxattr(descriptor)
    return []
