"""The limits and resources of this process."""

import os
import shlex
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

if sys.platform == "win32":
    from qkms.system import windows
else:
    import resource

IS_LINUX: bool = sys.platform == "linux"
IS_WINDOWS: bool = sys.platform == "win32"
_PR_SET_DUMPABLE = 4
_MACOS_OPEN_FILES = 10_240
_WINDOWS_SOCKETS = 512
"""As many as `select` can watch there."""


def register_at_fork(**callbacks: Callable[[], Any]) -> None:
    """Like `os.register_at_fork`. Does nothing on Windows, which cannot fork."""
    if sys.platform != "win32":
        os.register_at_fork(**callbacks)


def find_in_libc(name: str) -> Any:
    """Returns a function of Linux's C library, or None if there is no such function."""
    import ctypes  # not at the top, because services need not load it

    return getattr(ctypes.CDLL(None), name, None) if IS_LINUX else None


def protect_memory() -> None:
    """Prevents core files, and on Linux tracing by the user's other processes."""
    if sys.platform != "win32":
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if prctl := find_in_libc("prctl"):
        prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)


def measure_memory() -> int:
    """Returns the machine's memory in bytes."""
    if sys.platform == "win32":
        return windows.measure_memory()
    else:  # noqa: RET505
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def raise_open_files_limit() -> None:
    """Allows as many open files as the system permits. Programs start with 1,024 on Linux, and 256 on macOS."""
    if sys.platform != "win32":
        limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        with suppress(OSError, ValueError):  # macOS permits fewer than it says
            wanted = hard_limit if IS_LINUX else max(limit, min(hard_limit % (1 << 63), _MACOS_OPEN_FILES))
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard_limit))


def get_open_files_limit() -> int:
    """Returns how many files and sockets this process may have open."""
    if sys.platform == "win32":
        return _WINDOWS_SOCKETS
    else:  # noqa: RET505
        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return limit if limit != resource.RLIM_INFINITY else 1 << 20


def limit_silence(sock: socket.socket, idle_s: int, unacknowledged_ms: int) -> None:
    """Sets when keep-alive probes begin, and on Linux how long sent data may stay unacknowledged."""
    if sys.platform == "linux":
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_s)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, unacknowledged_ms)
    elif sys.platform == "darwin":
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE, idle_s)


def join_command(words: list[str]) -> str:
    """Returns a command that a user can paste into the system's shell. cmd.exe knows no single quotes."""
    if IS_WINDOWS:
        return " ".join(f'"{word}"' if set(word) & set(" <>&|^,;()") else word for word in words)
    return shlex.join(words)
