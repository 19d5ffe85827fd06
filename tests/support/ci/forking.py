"""Forks nodes, KMEs and commands from servers that have imported them, because a start mostly imports.

A forked program has the namespaces, limits and libraries of its server, and preloading hides a missing import. So
a test with the marker `unforked` gets new interpreters, and so does every test unless this plugin is loaded.
"""

import os
import select
import shlex
import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from ci import fork_client
from deployments import installed_programs
from deployments.installed_programs import BIN
from qkms_dev.cluster import process

PRELOADED = {
    "qkms": (
        "qkms_client.cli.main",
        "qkms_client.cli.clients.command_client",
        "qkms_client.cli.clients.file_client",
    ),
    "qkms-node": ("qkms_node.cli.main", "qkms_node.cli.serve", "qkms_node.assembly.node"),
    "qkms-kme": ("qkms_qkd.kme.__main__",),
}
COMMANDS = {(str(BIN / program),): program for program in PRELOADED} | {
    (sys.executable, "-m", "qkms_node"): "qkms-node",
    (sys.executable, "-m", "qkms_qkd.kme"): "qkms-kme",
}
READ_AT_START = ("LD_", "PYTHON", "GRPC_", "OPENSSL_", "MALLOC_", "TZ")
_SERVERS = pytest.StashKey()
_spawn = process._spawn


class Child:
    """A forked process, with the methods of `Popen` that `Process` uses."""

    def __init__(self, connection, pid):
        self.pid = pid
        self._connection = connection
        self._code = None
        self._lock = threading.Lock()

    def poll(self):
        with self._lock, suppress(BlockingIOError):
            if self._code is None:
                self._code = int(self._connection.recv(16, socket.MSG_DONTWAIT))
                self._connection.close()
        return self._code

    def wait(self, timeout=None):
        if self.poll() is None:
            poller = select.poll()
            poller.register(self._connection, select.POLLIN)
            poller.poll(None if timeout is None else timeout * 1000)
        if self.poll() is None:
            raise subprocess.TimeoutExpired(str(self.pid), timeout)
        return self._code

    def send_signal(self, number):
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self):
        self.send_signal(signal.SIGKILL)


class Servers(ExitStack):
    """A fork server for each program. `folder` has their sockets, and a launcher under each program's name."""

    def __init__(self):
        super().__init__()
        self.folder = Path(self.enter_context(TemporaryDirectory()))
        self._environment = dict(os.environ)
        for program in PRELOADED:
            self._start(program)

    def _start(self, program):
        address = f"{self.folder / program}.socket"
        script = Path(__file__).with_name("fork_server.py")
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(address)
            listener.listen()
            number = listener.fileno()
            command = [sys.executable, "-P", script, str(number), program, *PRELOADED[program]]
            server = subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=[number], start_new_session=True)
        self.enter_context(server)
        self.callback(server.kill)
        launch = shlex.join([sys.executable, "-I", "-S", fork_client.__file__, address])
        (self.folder / program).write_text(f'#!/bin/sh\nexec {launch} "$@"\n')
        (self.folder / program).chmod(0o700)

    def spawn(self, arguments, output, environment):
        """Starts the child of a `Process`: by a fork if its command and environment allow that."""
        command = tuple(map(str, arguments[arguments.index(str(process.TETHER)) + 2 :]))
        folder = str(Path.cwd())
        if command[:2] == (installed_programs.ENV, "-C"):
            folder = command[2]
            command = command[3:]
        environment = os.environ | environment
        changed = [name for name, value in environment.items() if value != self._environment.get(name, "")]
        start = next((each for each in COMMANDS if command[: len(each)] == each), None)
        if start is None or any(name.startswith(READ_AT_START) for name in changed):
            return _spawn(arguments, output, environment)
        address = f"{self.folder / COMMANDS[start]}.socket"
        with Path(os.devnull).open() as nothing:
            files = {0: nothing.fileno(), 1: output, 2: output}
            return Child(*fork_client.request_process(address, command[len(start) :], folder, environment, files))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    stash = item.config.stash
    if _SERVERS not in stash:
        stash[_SERVERS] = Servers()
        item.config.add_cleanup(stash[_SERVERS].close)
    with pytest.MonkeyPatch.context() as patch:
        if not item.get_closest_marker("unforked"):
            patch.setattr(process, "_spawn", stash[_SERVERS].spawn)
            patch.setattr(installed_programs, "_commands", stash[_SERVERS].folder)
        return (yield)
