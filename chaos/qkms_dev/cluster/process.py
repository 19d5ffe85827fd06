"""One child process of a cluster, which can be started, paused, killed and restarted.

Output goes to a log file that is kept across restarts. A child runs in its own process group, so that Ctrl-C in a
terminal reaches only the driver, which then stops its children in order. `tether` ends it with the driver, even
after kill -9.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

from qkms import system
from qkms.fs import lookup
from qkms_dev.cluster.waits import NotYet, patient, wait_for

TETHER = Path(__file__).with_name("tether.py")
TAIL_LINES = 12
TAIL_BYTES = 65536
READY_TIMEOUT_S = 30.0
STOP_TIMEOUT_S = 15.0

# The kernel ties a child to the thread that forked it, so one thread that lives as long as this process forks all
# children.
_spawner = ThreadPoolExecutor(max_workers=1, thread_name_prefix="spawner")


class ProcessDied(Exception):
    """A child ended unexpectedly; the message has its exit code and its last log lines."""


class ProcessHangs(Exception):
    """A child did not stop in time after SIGTERM and was killed."""


class Process:
    """A named command with its log file. `environment` is added to that of this process."""

    def __init__(
        self, name: str, command: Sequence[str], log: Path, environment: Mapping[str, str] | None = None
    ) -> None:
        self.name = name
        self._environment = dict(environment or {})
        self.command = tuple(command)
        self.log = log
        self._child: subprocess.Popen[bytes] | None = None
        self._log_start = 0

    @property
    def pid(self) -> int:
        """The id of the running child. Raises ProcessDied if there is none."""
        self.require_running()
        assert self._child is not None
        return self._child.pid

    @property
    def running(self) -> bool:
        """True while the child has started and not ended; a paused child counts as running."""
        return self._child is not None and self._child.poll() is None

    def start(self) -> None:
        """Starts the child without waiting for it; see `wait_ready`."""
        if self.running:
            raise RuntimeError(f"{self.name} is already running (process {self.pid})")
        self.log.parent.mkdir(parents=True, exist_ok=True)
        arguments = [sys.executable, "-I", "-S", str(TETHER), str(os.getpid()), *self.command]
        with self.log.open("ab") as output:
            self._log_start = output.tell()
            self._child = _spawner.submit(_spawn, arguments, output.fileno(), self._environment).result()

    def wait_ready(self, probe: Callable[[], object], timeout_s: float = READY_TIMEOUT_S) -> None:
        """Waits until `probe` no longer raises NotYet.

        Raises WaitExpired, or ProcessDied as soon as the child ends.
        """

        def check() -> None:
            self.require_running()
            try:
                probe()
            except NotYet as seen:
                raise NotYet(f"{seen}; the log says: {self.tail(3)}") from None

        wait_for(f"{self.name} to be ready", check, timeout_s)

    def terminate(self, timeout_s: float = STOP_TIMEOUT_S) -> int:
        """Stops the child with SIGTERM and returns its exit code, or 0 if there is none. Raises ProcessHangs."""
        self.ask_to_stop()
        return self.wait_end(timeout_s)

    def ask_to_stop(self) -> None:
        """Sends SIGTERM, also to a paused child. Use `wait_end` to wait for its end."""
        if self._child is not None:
            self._child.send_signal(signal.SIGTERM)
            self._child.send_signal(signal.SIGCONT)

    def wait_end(self, timeout_s: float = STOP_TIMEOUT_S) -> int:
        """The exit code of a child that was asked to stop.

        If it does not end in time, kills it and raises ProcessHangs.
        """
        if self._child is None:
            return 0
        allowed = patient(timeout_s)
        try:
            return self._child.wait(allowed)
        except subprocess.TimeoutExpired:
            self.kill()
            raise ProcessHangs(
                f"{self.name} did not stop within {allowed:g} s of SIGTERM and was killed; "
                f"its last log lines:\n{self.tail()}"
            ) from None

    def kill(self) -> None:
        """Kills the child with SIGKILL, without any cleanup."""
        if self._child is not None:
            self._child.kill()
            self._child.wait()

    def pause(self) -> None:
        """Pauses the child with SIGSTOP."""
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Resumes the child with SIGCONT."""
        os.kill(self.pid, signal.SIGCONT)

    def require_running(self) -> None:
        """Raises ProcessDied unless the child is running."""
        if self._child is None:
            raise ProcessDied(f"{self.name} has not been started")
        code = self._child.poll()
        if code is not None:
            raise ProcessDied(f"{self.name} {_ending(code)}; its last log lines:\n{self.tail()}")

    def tail(self, lines: int = TAIL_LINES) -> str:
        """The last log lines written since the last start."""
        if not lookup.exists(self.log):
            return "(no log)"
        with self.log.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(self._log_start, size - TAIL_BYTES))
            text = file.read().decode("utf-8", "replace")
        return "\n".join(text.splitlines()[-lines:]) or "(the log is empty)"


def _spawn(arguments: Sequence[str], output: int, environment: Mapping[str, str]) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        arguments,
        env=os.environ | environment,
        stdin=subprocess.DEVNULL if system.IS_LINUX else _open_lifeline(),
        stdout=output,
        stderr=output,
        start_new_session=True,
    )


@cache
def _open_lifeline() -> int:
    """Returns the reading end of a pipe whose other end stays open until this process ends: see `tether`."""
    return os.pipe()[0]


def _ending(code: int) -> str:
    if code < 0:
        return f"was ended by {signal.Signals(-code).name}"
    return f"exited with code {code}"
