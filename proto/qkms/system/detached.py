"""Runs work that may never return, such as a call into a mount that hangs, or a look-up at a silent name server.

A process waits for the threads of an executor before it ends, and they are few. These threads hold up nothing. In
return, the work must survive being cut off at any point, as by a crash.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future


def start_detached[**P, T](work: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> Future[T]:
    """Starts the work in a daemon thread of its own. Raises RuntimeError while the interpreter exits."""
    future: Future[T] = Future()

    def run() -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(work(*arguments, **named))
            except Exception as error:
                future.set_exception(error)

    threading.Thread(target=run, name="qkms-detached", daemon=True).start()
    return future
