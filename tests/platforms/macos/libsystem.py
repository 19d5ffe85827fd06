"""The functions of macOS for extended attributes and ACLs, as their manual pages describe them.

They are C callbacks with the prototypes of macOS, and keep both in extended attributes of Linux. An ACL is only
stored, as its text, and never enforced. A file that has none of its own shows the entries of its folder that are
marked `file_inherit`, as if it had inherited them.
"""

import ctypes
import errno
import os
from ctypes import c_char_p, c_int, c_size_t, c_ssize_t, c_uint32, c_void_p
from os import getxattr, listxattr, setxattr
from pathlib import Path

PATH = "/usr/lib/libSystem.B.dylib"
FUNCTIONS = {}
ACL = b"user.acl"
ATTRIBUTE = b"user.attribute."
HEADER = b"!#acl 1\n"
ACL_TYPE_EXTENDED = 0x100

_allocated = {}


def exported(result, *arguments):
    def export(function):
        def call(*values):
            try:
                return function(*values)
            except OSError as error:
                ctypes.set_errno(error.errno)
                return None if result is c_void_p else -1

        FUNCTIONS[function.__name__] = ctypes.CFUNCTYPE(result, *arguments, use_errno=True)(call)
        return function

    return export


def allocate(text):
    buffer = ctypes.create_string_buffer(text)
    _allocated[ctypes.addressof(buffer)] = buffer
    return ctypes.addressof(buffer)


def fill(buffer, size, value):
    if buffer is not None:
        if len(value) > size:
            raise OSError(errno.ERANGE, "too large")
        ctypes.memmove(buffer, value, len(value))
    return len(value)


def read_entries(path):
    """Returns the lines of a file's ACL."""
    if os.fsdecode(ACL) in listxattr(path):
        return getxattr(path, ACL)
    folder = Path(path).parent
    entries = getxattr(folder, ACL).splitlines(keepends=True) if os.fsdecode(ACL) in listxattr(folder) else []
    return b"".join(each.replace(b"file_inherit", b"inherited") for each in entries if b"file_inherit" in each)


@exported(c_ssize_t, c_int, c_void_p, c_size_t, c_int)
def flistxattr(descriptor, buffer, size, _):
    names = [name for name in map(os.fsencode, listxattr(descriptor)) if name.startswith(ATTRIBUTE)]
    return fill(buffer, size, b"".join(name.removeprefix(ATTRIBUTE) + b"\0" for name in names))


@exported(c_ssize_t, c_int, c_char_p, c_void_p, c_size_t, c_uint32, c_int)
def fgetxattr(descriptor, name, buffer, size, *_):
    return fill(buffer, size, getxattr(descriptor, ATTRIBUTE + name))


@exported(c_int, c_int, c_char_p, c_void_p, c_size_t, c_uint32, c_int)
def fsetxattr(descriptor, name, buffer, size, *_):
    if name.startswith((b"com.apple.macl", b"com.apple.rootless")):
        raise OSError(errno.EPERM, "protected")
    setxattr(descriptor, ATTRIBUTE + name, ctypes.string_at(buffer, size))
    return 0


@exported(c_void_p, c_char_p, c_int)
def acl_get_file(path, kind):
    if kind != ACL_TYPE_EXTENDED:
        raise OSError(errno.EINVAL, "macOS has no other type")
    if not (entries := read_entries(os.fsdecode(path))):
        raise OSError(errno.ENOENT, "no ACL")
    return allocate(entries)


@exported(c_void_p, c_int, c_int)
def acl_get_fd_np(descriptor, kind):
    return acl_get_file(os.readlink(f"/proc/self/fd/{descriptor}"), kind)  # noqa: PTH115


@exported(c_int, c_int, c_void_p, c_int)
def acl_set_fd_np(descriptor, acl, kind):
    if kind != ACL_TYPE_EXTENDED:
        raise OSError(errno.EINVAL, "macOS has no other type")
    setxattr(descriptor, ACL, _allocated[acl].value)
    return 0


@exported(c_void_p, c_int)
def acl_init(_):
    return allocate(b"")


@exported(c_void_p, c_void_p, c_void_p)
def acl_to_text(acl, _):
    return allocate(HEADER + _allocated[acl].value)


@exported(c_int, c_void_p)
def acl_free(pointer):
    del _allocated[pointer]
    return 0
