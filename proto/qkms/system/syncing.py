"""Makes what was written to a descriptor durable. The simulation of consensus replaces this module's `os`."""

import errno
import os
import stat
import sys

if sys.platform == "darwin":
    import fcntl


def sync(descriptor: int) -> None:
    """Makes a file or folder durable. Raises OSError, with EINVAL for a pipe or a terminal."""
    if sys.platform != "linux" and stat.S_IFMT(os.fstat(descriptor).st_mode) not in (stat.S_IFREG, stat.S_IFDIR):
        raise OSError(errno.EINVAL, "only a file or a folder can be synced")  # Windows would wait for the reader
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)  # fsync leaves the data in the disk's cache
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):  # as on a network share
                raise
            os.fsync(descriptor)
    else:
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Like `sync`, but may leave out the file's times."""
    if sys.platform == "linux":
        os.fdatasync(descriptor)
    else:
        sync(descriptor)


def reserve(descriptor: int, size: int) -> None:
    """Reserves space for a file. Only Linux does; elsewhere a full disk shows at the write. Raises OSError."""
    if sys.platform == "linux":
        os.posix_fallocate(descriptor, 0, size)
