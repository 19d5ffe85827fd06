"""ACLs and extended attributes on macOS, for which Python has no functions. See acl(3) and listxattr(2).

All functions raise OSError.
"""

import ctypes
import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import c_char_p, c_int, c_size_t, c_ssize_t, c_uint32, c_void_p
from pathlib import Path
from typing import Any

_ACL_TYPE_EXTENDED = 0x100
_HAS_NONE = (errno.ENOENT, errno.ENOTSUP, errno.EOPNOTSUPP)
"""The file has no ACL, or its file system has no ACLs or attributes."""

_library = ctypes.CDLL("/usr/lib/libSystem.B.dylib", use_errno=True)


def _declare(name: str, result: Any, *arguments: Any) -> Any:
    function = getattr(_library, name)
    function.restype = result
    function.argtypes = arguments
    return function


_list_attributes = _declare("flistxattr", c_ssize_t, c_int, c_void_p, c_size_t, c_int)
_get_attribute = _declare("fgetxattr", c_ssize_t, c_int, c_char_p, c_void_p, c_size_t, c_uint32, c_int)
_set_attribute = _declare("fsetxattr", c_int, c_int, c_char_p, c_void_p, c_size_t, c_uint32, c_int)
_get_acl = _declare("acl_get_fd_np", c_void_p, c_int, c_int)
_get_acl_of_path = _declare("acl_get_file", c_void_p, c_char_p, c_int)
_set_acl = _declare("acl_set_fd_np", c_int, c_int, c_void_p, c_int)
_create_acl = _declare("acl_init", c_void_p, c_int)
_format_acl = _declare("acl_to_text", c_void_p, c_void_p, c_void_p)
_free = _declare("acl_free", c_int, c_void_p)


def list_attributes(descriptor: int) -> list[str]:
    """Returns the names of a file's extended attributes."""
    size = _list_attributes(descriptor, None, 0, 0)
    if size == 0 or (size < 0 and ctypes.get_errno() in _HAS_NONE):
        return []
    names = ctypes.create_string_buffer(_check(size))
    size = _check(_list_attributes(descriptor, names, size, 0))
    return [os.fsdecode(name) for name in names.raw[:size].split(b"\0") if name]


def copy_attribute(source: int, target: int, name: str) -> None:
    """Copies one extended attribute."""
    encoded = os.fsencode(name)
    value = ctypes.create_string_buffer(_check(_get_attribute(source, encoded, None, 0, 0, 0)))
    size = _check(_get_attribute(source, encoded, value, len(value), 0, 0))
    _check(_set_attribute(target, encoded, value, min(size, len(value)), 0, 0))


def copy_acl(source: int, target: int) -> None:
    """Gives `target` exactly the entries of `source`, and reads them back to be sure."""
    with _holding(_get_acl(source, _ACL_TYPE_EXTENDED)) as acl:
        wanted = _list_entries(acl)
        if wanted:
            _set_acl(target, acl, _ACL_TYPE_EXTENDED)
        else:
            remove_acl(target)
    if _read_entries(target) != wanted:
        raise PermissionError(errno.EPERM, "cannot keep its ACL; run this as its owner, or as root")


def remove_acl(descriptor: int) -> None:
    """Removes the entries that a new file or folder has inherited."""
    if _read_entries(descriptor):
        with _holding(_create_acl(0)) as empty:
            _check(_set_acl(descriptor, empty, _ACL_TYPE_EXTENDED))


def list_other_users(path: Path) -> list[str]:
    """Returns the groups and users, other than the owner and root, to whom the ACL allows anything."""
    trusted = {("user", "0"), ("user", str(path.stat().st_uid))}
    with _holding(_get_acl_of_path(os.fsencode(path), _ACL_TYPE_EXTENDED)) as acl:
        entries = [entry.split(":") for entry in _list_entries(acl)]
    return [
        f"{kind} {name or uuid}"
        for kind, uuid, name, number, flags, *_ in entries
        if not flags.startswith("deny") and (kind, number) not in trusted
    ]


def _read_entries(descriptor: int) -> list[str]:
    with _holding(_get_acl(descriptor, _ACL_TYPE_EXTENDED)) as acl:
        return _list_entries(acl)


def _list_entries(acl: int | None) -> list[str]:
    """Returns lines such as `group:ABCDEFAB-CDEF-ABCD-EFAB-CDEF0000000C:everyone:12:allow,inherited:read`."""
    if acl is None:
        return []
    text = _format_acl(acl, None)
    _check(-1 if text is None else 0)
    with _holding(text):
        return os.fsdecode(ctypes.string_at(text)).splitlines()[1:]  # after the header `!#acl 1`


@contextmanager
def _holding(pointer: int | None) -> Iterator[int | None]:
    """Frees the result of a call at the end of the block. It is None if the file has no ACL."""
    if pointer is None and ctypes.get_errno() not in _HAS_NONE:
        _check(-1)
    try:
        yield pointer
    finally:
        if pointer is not None:
            _free(pointer)


def _check(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
