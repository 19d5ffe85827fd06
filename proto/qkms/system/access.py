"""Who can access a file: its owner, mode and access control list (ACL), and its extended attributes.

On Linux, the mode limits what an ACL grants. On macOS, an ACL overrides the mode. Windows has only the ACL.
"""

import errno
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path

if sys.platform == "win32":
    from qkms.system import windows
elif sys.platform == "darwin":
    from qkms.system import macos

_LINUX_ACL = "system.posix_acl_access"
_SET_BY_SYSTEM = ("security.", "com.apple.provenance", "com.apple.macl")
"""Extended attributes that a process may be forbidden to set, because the system does."""


def describe_acl(path: Path) -> tuple[str, str] | None:
    """Returns whom an ACL lets access a file despite its mode, and the remedy; else None. Raises OSError."""
    others: list[str] = []
    remedy = ""
    if sys.platform == "win32":
        others = windows.list_other_users(path)
        remedy = "remove their access with icacls, or in the file's properties"
    elif sys.platform == "darwin":
        others = macos.list_other_users(path)
        remedy = "remove the ACL with chmod -N"
    return (f"its ACL lets other users access it ({', '.join(others)})", remedy) if others else None


def copy_acl(source: Path, target: Path) -> None:
    """Gives `target` the ACL of `source`, on the systems where a mode would not do. Raises OSError."""
    if sys.platform == "win32":
        windows.copy_acl(source, target)
    elif sys.platform == "darwin":
        with source.open("rb") as old, target.open("rb") as new:
            macos.copy_acl(old.fileno(), new.fileno())


def copy_access(source: Path, source_descriptor: int, target: Path, target_descriptor: int) -> None:
    """Gives a new, open file the owner, extended attributes, mode and ACL of another open file.

    Raises OSError if one of them would be lost.
    """
    try:
        if sys.platform == "win32":
            windows.copy_streams(source, target)
            windows.copy_acl(source, target)
            windows.copy_owner(source, target)
        else:
            _copy_access(source_descriptor, target_descriptor)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(source)) from None


if sys.platform != "win32":

    def _copy_access(source: int, target: int) -> None:
        old = os.fstat(source)
        new = os.fstat(target)
        if (old.st_uid, old.st_gid) != (new.st_uid, new.st_gid):
            try:
                os.fchown(target, old.st_uid, old.st_gid)
            except PermissionError:
                reason = "cannot keep its owner and group; run this as its owner, or as root"
                raise PermissionError(errno.EPERM, reason) from None
        if sys.platform == "linux" and _LINUX_ACL in _list_attributes(target):  # inherited from the folder
            os.removexattr(target, _LINUX_ACL)
        os.fchmod(target, 0o600)  # attributes need permission to write, which an ACL or the umask may have removed
        for name in sorted(_list_attributes(source), key=_LINUX_ACL.__eq__):
            try:
                if sys.platform == "darwin":
                    macos.copy_attribute(source, target, name)
                else:
                    os.setxattr(target, name, os.getxattr(source, name))
            except OSError as error:
                if not name.startswith(_SET_BY_SYSTEM):
                    raise OSError(error.errno, f"cannot keep its attribute {name}: {error.strerror}") from None
        os.fchmod(target, stat.S_IMODE(old.st_mode))
        if sys.platform == "darwin":
            macos.copy_acl(source, target)

    def _list_attributes(descriptor: int) -> list[str]:
        if sys.platform == "darwin":
            return macos.list_attributes(descriptor)
        else:  # noqa: RET505
            with suppress(AttributeError, OSError):  # a system or a file system without them
                return os.listxattr(descriptor)
            return []
