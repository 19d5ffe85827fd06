"""Lets a program shut down cleanly when it is asked to stop."""

import signal
import threading
from types import FrameType


def set_on_signals(stop: threading.Event) -> None:
    """Lets SIGINT and SIGTERM set the event from now on, instead of interrupting the program."""

    def asked(_: int, __: FrameType | None) -> None:
        # In another thread, because the interrupted one may hold the event's lock.
        if not stop.is_set():
            threading.Thread(target=stop.set).start()

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, asked)
