"""The life cycle of a long-running program: stop signals, and its state for systemd (sd_notify(3))."""

import os
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType


def set_on_signals(stop: threading.Event) -> None:
    """Lets SIGINT and SIGTERM set the event from now on, instead of interrupting the program."""

    def handle(_: int, __: FrameType | None) -> None:
        # In another thread, because the interrupted one may hold the event's lock.
        if not stop.is_set():
            threading.Thread(target=stop.set).start()

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, handle)


def end_on_signal(number: signal.Signals) -> None:
    """Lets the signal end the process. The kernel does not do that to process 1, as in a container."""
    signal.signal(number, (lambda *_: os._exit(128 + number)) if os.getpid() == 1 else signal.SIG_DFL)


def notify(state: str) -> None:
    """Sends a state such as READY=1 to systemd; does nothing unless the unit has Type=notify. Raises OSError."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if address.startswith("@"):  # an abstract socket
        address = "\0" + address[1:]
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.sendto(state.encode(), address)


@contextmanager
def survive_interruption(explain: Callable[[], object]) -> Iterator[None]:
    """Ignores the loss of the terminal, and answers the first Ctrl-C by calling `explain`.

    The second Ctrl-C raises KeyboardInterrupt as usual.
    """

    def handle(*_: object) -> None:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        explain()

    with ExitStack() as restore:
        if threading.current_thread() is threading.main_thread():
            if hasattr(signal, "SIGHUP"):
                before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
                restore.callback(signal.signal, signal.SIGHUP, before)
            if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
                signal.signal(signal.SIGINT, handle)
                restore.callback(signal.signal, signal.SIGINT, signal.default_int_handler)
        yield
