"""Starts work that no caller waits for: in a thread, which under gevent is a greenlet."""

import _thread
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from qkms_client.transport.process.forking import CALLS
from qkms_client.transport.process.greenlets import cooperate, spawn_in_main_hub


class _Thread(threading.Thread):
    def _delete(self) -> None:
        with suppress(KeyError):  # if gevent has patched the process meanwhile, the thread has another id
            super()._delete()  # type: ignore[misc]


def start(name: str, function: Callable[..., None], *args: object) -> bool:
    """Starts a thread that does not keep the program alive. Returns False if the interpreter is ending."""
    if cooperate():  # a patched Thread that survives a fork ends with an error
        return spawn_in_main_hub(partial(function, *args))
    try:
        _Thread(target=function, args=args, name=name, daemon=True).start()
    except RuntimeError:
        return False
    return True


def clean_up(function: Callable[[], object], pid: int) -> None:
    """Runs `function`, which releases objects of gRPC, in the background on behalf of a finalizer.

    It does nothing unless this is the process `pid`, because the child of a fork has only inherited the objects. A
    finalizer can interrupt any code, even gRPC's own threads and gevent's hub, so it must neither lock nor wait.
    """

    def run() -> None:
        if os.getpid() == pid:
            with CALLS:
                function()

    if os.getpid() == pid and not spawn_in_main_hub(run):
        with suppress(RuntimeError):  # the interpreter is ending
            _thread.start_new_thread(run, ())
