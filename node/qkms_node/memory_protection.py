"""Protects the memory of a process that holds key material."""

import ctypes
import resource
import sys

PR_SET_DUMPABLE = 4


def protect_memory() -> None:
    """Prevents core files, and tracing by the user's other processes."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, 0, 0, 0, 0)
