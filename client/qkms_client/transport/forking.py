"""Keeps clients working in the child of `os.fork()`, as in servers with worker processes and `multiprocessing`.

gRPC can follow a fork only while no thread is inside a call. So a fork waits for the calls in flight, which take
milliseconds, and holds back new ones; the child then begins with locks and channels of its own.
`GRPC_ENABLE_FORK_SUPPORT` must be set when gRPC is first imported: `qkms_client` sets it.
"""

import os
import threading
from collections.abc import Callable
from weakref import WeakMethod

MAX_WAIT_S = 5.0


class ForkGuard:
    """`with CALLS:` around each call into gRPC that blocks."""

    def __init__(self) -> None:
        self._changed = threading.Condition(threading.Lock())
        self._in_flight = 0
        self._forks = 0
        self._callbacks: list[WeakMethod[Callable[[], None]]] = []
        os.register_at_fork(before=self.hold, after_in_parent=self.release, after_in_child=self._reset_after_fork)

    def on_fork(self, callback: Callable[[], None]) -> None:
        """Registers a method to call in each child, as long as its object lives."""
        with self._changed:
            self._callbacks = [reference for reference in self._callbacks if reference() is not None]
            self._callbacks.append(WeakMethod(callback))

    def __enter__(self) -> None:
        with self._changed:
            while self._forks:
                self._changed.wait()
            self._in_flight += 1

    def __exit__(self, *_: object) -> None:
        with self._changed:
            self._in_flight = max(0, self._in_flight - 1)  # a greenlet may have entered before a fork
            self._changed.notify_all()

    def hold(self) -> None:
        """Before a fork: holds back new calls, and waits for those in flight."""
        with self._changed:
            self._forks += 1
            # A call that hangs must not block the fork forever.
            self._changed.wait_for(lambda: not self._in_flight, MAX_WAIT_S)

    def release(self) -> None:
        """After a fork, in the parent: undoes one `hold`."""
        with self._changed:
            self._forks -= 1
            self._changed.notify_all()

    def _reset_after_fork(self) -> None:
        # Another thread may have held the lock, and is not here to release it.
        inherited, self._changed = self._changed, threading.Condition(threading.Lock())
        self._in_flight = self._forks = 0
        if inherited.acquire(blocking=False):
            inherited.notify_all()  # unlike threads, the greenlets that were held back are still here
            inherited.release()
        for reference in self._callbacks:
            callback = reference()
            if callback is not None:
                callback()


CALLS = ForkGuard()
