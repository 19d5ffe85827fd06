"""Script that imports a program's modules once, and forks a process for each connection.

    python fork_server.py LISTENER_FD PROGRAM MODULE...

It starts no thread and no channel, which a fork would break. `fork_client.py` has the other end of the protocol.
"""

import ctypes
import gc
import marshal
import os
import select
import signal
import socket
import sys
from contextlib import suppress
from fcntl import F_DUPFD, fcntl
from importlib import import_module

from qkms.cli import entry_points

PR_SET_PDEATHSIG = 1


def serve(listener):
    """Returns only in a child, with its request and files. Ends when the standard input is closed."""
    children = {}
    ended, wake = socket.socketpair()
    wake.setblocking(False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(wake.fileno())
    while True:
        ready, _, _ = select.select([0, listener, ended, *children], [], [])
        if 0 in ready:
            os._exit(0)
        if ended in ready:
            ended.recv(4096)
        reap(children, abandoned=ready)
        if listener not in ready:
            continue
        connection, _ = listener.accept()
        request, files, _, _ = socket.recv_fds(connection, 1 << 18, 64)
        pid = os.fork()
        if not pid:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            for each in (listener, ended, wake, connection, *children):
                each.close()
            return marshal.loads(request), files  # noqa: S302
        children[connection] = pid
        for file in files:
            os.close(file)
        with suppress(OSError):
            connection.send(b"%d" % pid)


def reap(children, abandoned):
    """Reports the exit codes of the children that have ended, and kills those whose client has gone."""
    for connection, pid in list(children.items()):
        if connection in abandoned:
            os.kill(pid, signal.SIGKILL)
        found, status = os.waitpid(pid, 0 if connection in abandoned else os.WNOHANG)
        if found:
            del children[connection]
            with connection, suppress(OSError):
                connection.send(b"%d" % os.waitstatus_to_exitcode(status))


def adopt(request, files):
    """Gives this process what a program inherits from the one that starts it."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    os.setsid()
    os.chdir(request["folder"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv[1:] = request["arguments"]
    copies = [fcntl(file, F_DUPFD, max(request["numbers"]) + 1) for file in files]
    for file in files:
        os.close(file)
    for number, copy in zip(request["numbers"], copies, strict=True):
        os.dup2(copy, number)
        os.close(copy)
    sys.stdin = sys.__stdin__ = os.fdopen(0, closefd=False)
    sys.stdout = sys.__stdout__ = os.fdopen(1, "w", closefd=False)
    sys.stderr = sys.__stderr__ = os.fdopen(2, "w", buffering=1, closefd=False)


def main():
    number, program, *modules = sys.argv[1:]
    gc.disable()
    for module in modules:
        import_module(module)
    gc.freeze()
    gc.enable()
    sys.argv[0] = program
    adopt(*serve(socket.socket(fileno=int(number))))
    getattr(entry_points, program.replace("-", "_"))()


if __name__ == "__main__":
    main()
