"""Worker processes, for functions that hold the GIL and would stall the event loop and Raft from any thread.

A worker reads pickled calls from a socket pair, which is its only source of secrets. It keeps nothing between
calls, and exits when the node's end closes, even if the node was killed.
"""

import io
import os
import pickle
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from typing import Any

from qkms_node.keys.secret import Secret
from qkms_node.memory_protection import protect_memory

NICENESS = 10
_INHERITED = ("PYTHON", "LD_", "OPENSSL_", "CRYPTOGRAPHY_")
"""Prefixes of the environment variables that a worker gets; others may hold a PIN or a passphrase."""


class WorkerLost(Exception):
    """A worker process could not be started, or ended during a call."""


class _SecretPickler(pickle.Pickler):
    """Pickles secrets, which refuse that everywhere else."""

    def reducer_override(self, value: object) -> Any:
        return (type(value), (bytes(value.reveal()),)) if isinstance(value, Secret) else NotImplemented


def _pickled(value: object) -> bytes:
    out = io.BytesIO()
    _SecretPickler(out).dump(value)
    return out.getvalue()


class _Worker:
    def __init__(self) -> None:
        self.pipe, other = Pipe()
        with other:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-m", __name__],
                stdin=other.fileno(),
                stdout=subprocess.DEVNULL,
                env={name: value for name, value in os.environ.items() if name.startswith(_INHERITED)},
            )

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self.pipe.close()


class WorkerProcesses:
    """Starts a process whenever a thread finds no idle one. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: list[_Worker] = []
        self._busy: set[_Worker] = set()
        self.started = 0

    def call(self, function: Callable[..., Any], args: tuple[Any, ...], wanted: Callable[[], bool]) -> Any:
        """Blocks until a worker has run the function. Raises its exception, or WorkerLost.

        `wanted` must turn False before `kill` is called, so that a worker that starts later gets no secret.
        """
        worker = None
        try:
            worker = self._take()
            if not wanted():
                raise EOFError
            worker.pipe.send_bytes(_pickled((function, args)))
            value, error = pickle.loads(worker.pipe.recv_bytes())  # noqa: S301 (from our own child)
        except (OSError, EOFError):
            if worker is not None:
                worker.close()
            raise WorkerLost from None
        finally:
            if worker is not None:
                self._release(worker)
        if error is not None:
            raise error
        return value

    def kill(self) -> None:
        """Ends every worker, and with it the copies of secrets in its memory."""
        with self._lock:
            idle, busy = self._idle, self._busy
            self._idle, self._busy = [], set()
        for worker in (*idle, *busy):
            worker.process.kill()
        # Waiting for a process with a low priority could stall the caller.
        for worker in idle:
            threading.Thread(target=worker.close, name="qkms-reaper").start()

    def _take(self) -> _Worker:
        with self._lock:
            while self._idle:
                worker = self._idle.pop()
                if worker.process.poll() is None:
                    self._busy.add(worker)
                    return worker
                worker.pipe.close()
        worker = _Worker()
        try:
            worker.pipe.recv_bytes()  # its memory is protected from here on
        except (OSError, EOFError):
            worker.close()
            raise
        with self._lock:
            self.started += 1
            self._busy.add(worker)
        return worker

    def _release(self, worker: _Worker) -> None:
        with self._lock:
            if worker in self._busy:
                self._busy.remove(worker)
                self._idle.append(worker)
                return
        worker.close()


def _respond(request: bytes) -> bytes:
    try:
        function, args = pickle.loads(request)  # noqa: S301 (from the node)
        return _pickled((function(*args), None))
    except Exception as error:
        return _pickled((None, error))


def _serve() -> None:
    protect_memory()
    # A terminal and systemd signal the whole group, but the node still needs its workers while it drains.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    with suppress(OSError):
        os.nice(NICENESS)
    with Connection(sys.stdin.fileno()) as pipe, suppress(OSError, EOFError):
        pipe.send_bytes(b"")
        while True:
            pipe.send_bytes(_respond(pipe.recv_bytes()))


if __name__ == "__main__":
    _serve()
