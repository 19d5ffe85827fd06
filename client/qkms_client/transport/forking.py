"""Clients that go on in a child of `os.fork()`, as servers with worker processes and `multiprocessing` make them.

gRPC can follow a fork only while no thread is inside a call. So a fork waits for the calls under way, which take
milliseconds, and holds back new ones; the child then begins with locks and channels of its own.
`GRPC_ENABLE_FORK_SUPPORT` must be set when gRPC is first imported: `qkms_client` sets it.
"""

import os
import threading
from collections.abc import Callable
from weakref import WeakMethod

LONGEST_WAIT_S = 5.0


class Calls:
    """`with CALLS:` around each call into gRPC that blocks."""

    def __init__(self) -> None:
        self._changed = threading.Condition(threading.Lock())
        self._under_way = 0
        self._forks = 0
        self._told: list[WeakMethod[Callable[[], None]]] = []
        os.register_at_fork(before=self._before, after_in_parent=self._after, after_in_child=self._begin_anew)

    def tell(self, begin_anew: Callable[[], None]) -> None:
        """Calls this method in each child, as long as its object lives."""
        with self._changed:
            self._told = [told for told in self._told if told() is not None]
            self._told.append(WeakMethod(begin_anew))

    def __enter__(self) -> None:
        with self._changed:
            while self._forks:
                self._changed.wait()
            self._under_way += 1

    def __exit__(self, *_: object) -> None:
        with self._changed:
            self._under_way -= 1
            self._changed.notify_all()

    def _before(self) -> None:
        with self._changed:
            self._forks += 1
            # A call that hangs does not keep the process from forking for ever.
            self._changed.wait_for(lambda: not self._under_way, LONGEST_WAIT_S)

    def _after(self) -> None:
        with self._changed:
            self._forks -= 1
            self._changed.notify_all()

    def _begin_anew(self) -> None:
        # Another thread may have held the lock, and is not here to release it.
        self._changed = threading.Condition(threading.Lock())
        self._under_way = self._forks = 0
        for told in self._told:
            begin_anew = told()
            if begin_anew is not None:
                begin_anew()


CALLS = Calls()
