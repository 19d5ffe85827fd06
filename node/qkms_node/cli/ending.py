"""Makes sure that the process of `qkms-node serve` ends when it should.

Only this command may end the process: the same `Node` also runs inside other programs, as `qkms_client.testing`.
"""

import asyncio
import os
import signal
import threading
from contextlib import suppress
from typing import NoReturn

import structlog

from qkms.cli.exits import FAILED
from qkms.cli.log_queue import flush_output
from qkms.faults import fault

log = structlog.get_logger(__name__)

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
STOP_S = 10.0
"""Time beyond the drain in which a failed node must stop."""


def exit_on_signals(node_id: str) -> None:
    """Lets a stop signal end the process at once. For the start, which may take minutes and has nothing to drain.

    The files of a node survive an exit at any moment.
    """

    def stop() -> None:
        log.info("node.stopped", node=node_id)
        _exit(0)

    for number in STOP_SIGNALS:
        # In another thread, because the interrupted one may be logging.
        signal.signal(number, lambda *_: threading.Thread(target=stop).start())


class Failure:
    """The first failure of the node. Create it on the event loop; from then on, a thread that dies is one.

    It sets `stop`. If the process still runs after `drain_s` and STOP_S, it is ended, because stopping may wait
    for the part that has failed.
    """

    def __init__(self, stop: asyncio.Event, drain_s: float) -> None:
        self._stop = stop
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._deadline = threading.Timer(drain_s + STOP_S, self._give_up)
        self._deadline.daemon = True
        self.reason: str | None = None
        threading.excepthook = self._note_dead_thread

    def note(self, reason: str) -> None:
        """Stops the node. Any thread may call this."""
        with self._lock:
            if self.reason is not None:
                return
            self.reason = reason
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._stop.set)
        self._deadline.start()

    def report(self) -> None:
        """Logs the failure, if there is one."""
        if self.reason is not None:
            log.critical("node.failed", reason=self.reason)

    def _note_dead_thread(self, died: threading.ExceptHookArgs) -> None:
        # Without the text of the exception, which might hold a secret.
        where = fault(died.exc_value)["where"] if died.exc_value else "?"
        self.note(f"thread {died.thread.name if died.thread else '?'}: {died.exc_type.__name__} at {where}")

    def _give_up(self) -> None:
        self.report()
        _exit(FAILED)


def _exit(status: int) -> NoReturn:
    try:
        flush_output()
    finally:
        os._exit(status)
