"""The thread on which the audit log of calls is written. Simulations run its step without it."""

import threading
from collections.abc import Callable


class WriterThread:
    """Calls `step` when it is woken, at least every `period_s`, and a last time when it is closed."""

    def __init__(self, step: Callable[[], None], period_s: float) -> None:
        self._step = step
        self._period_s = period_s
        self._woken = threading.Event()
        self._stepped = threading.Event()
        self._closing = False
        self._thread = threading.Thread(target=self._run, name="qkms-audit", daemon=True)

    def start(self) -> None:
        """Starts the thread."""
        self._thread.start()

    def wake(self, wait_s: float = 0.0) -> None:
        """Causes a step that begins after this call. Blocks until a step ends, but at most for `wait_s`."""
        self._stepped.clear()
        self._woken.set()
        if wait_s:
            self._stepped.wait(wait_s)

    def close(self) -> None:
        """Returns after the last step."""
        self._closing = True
        self.wake()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        closing = False
        while not closing:
            self._woken.wait(self._period_s)
            self._woken.clear()
            closing = self._closing
            self._step()
            self._stepped.set()
