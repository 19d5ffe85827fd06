"""Support for signal handlers and finalizers, which run between any two instructions of their thread.

The interrupted code may hold any lock, and cannot release it before they return. So the SDK's own locks are
reentrant, its events take no lock, and whatever would wait for the locks of gRPC is left to another thread.
"""

import inspect
import threading
from contextlib import suppress

_LOCKING = ("grpc.", "qkms_client.sync.runner", "qkms_client.sync.stream")


class Latch:
    """Like `threading.Event`, whose `set` would hang if it interrupted a `wait` of its own thread."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: list[threading.Lock] = []

    def is_set(self) -> bool:
        """Whether `set` has been called."""
        return self._is_set

    def set(self) -> None:
        """Ends all waits, present and future."""
        self._is_set = True
        while True:
            try:
                self._waiters.pop().release()
            except IndexError:
                return

    def wait(self, timeout_s: float) -> bool:
        """Returns whether it is set, as soon as it is."""
        waiter = threading.Lock()  # created now, since gevent may have patched the process meanwhile
        waiter.acquire()
        self._waiters.append(waiter)
        try:
            return self._is_set or waiter.acquire(timeout=timeout_s) or self._is_set
        finally:
            with suppress(ValueError):
                self._waiters.remove(waiter)


def is_within_call() -> bool:
    """Whether the caller's own caller runs on top of gRPC, of a call of the SDK, or of a thread's start."""
    frame = inspect.currentframe()
    for _ in range(2):
        frame = frame and frame.f_back
    is_running = False  # every thread has `threading` below its `run`
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        is_running = is_running or frame.f_code.co_name == "run"
        if module.startswith(_LOCKING) or (module == "threading" and not is_running):
            return True
        frame = frame.f_back
    return False
