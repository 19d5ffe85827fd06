"""Single flight: concurrent threads that need the same work done wait for one of them to do it."""

import threading
import time
from collections.abc import Callable, Hashable

from qkms_client.transport.process.interruptions import Latch


class _Flight:
    def __init__(self) -> None:
        self.ended = Latch()
        self.owner = threading.get_ident()
        self.is_done = False


class Flights:
    """The work in progress in one process."""

    def __init__(self) -> None:
        self._running: dict[Hashable, _Flight] = {}

    def share(self, key: Hashable, work: Callable[[float], None], deadline: float) -> None:
        """Returns once a caller has done the work for `key`, or at this caller's monotonic `deadline`.

        `work` gets the seconds that are left. If it raises, as when it is killed, a waiting caller takes over.
        """
        while (left := deadline - time.monotonic()) > 0:
            own = _Flight()
            flight = self._running.setdefault(key, own)
            if flight is own:
                try:
                    work(left)
                    own.is_done = True
                finally:
                    del self._running[key]
                    own.ended.set()
                return
            if flight.owner == own.owner:  # a signal handler or finalizer has interrupted that work
                return
            if not flight.ended.wait(left) or flight.is_done:
                return
