"""Runs `qkms-kme` for these tests by forking, so that its modules are imported only once.

Each line of standard input is a request in JSON, and one line of standard output answers it:
{"arguments", "out", "log", "patience"}: runs the command with its output in these files; answers its process id.
{"pid", "wait"}: answers its exit status, or null while it runs.
When standard input ends, all remaining processes are killed, so that none outlives the tests.
"""

import json
import os
import signal
import sys
import traceback
from typing import NoReturn

from qkms.cli.log_queue import flush_output
from qkms_qkd.kme.__main__ import main
from qkms_qkd.kme.link import channel, quantum_link
from qkms_qkd.kme.network import relaying

DEADLINES = ((channel, "_TIMEOUT_S"), (quantum_link, "_SILENCE_S"), (relaying, "_SITE_S"))
"""What a KME allows another one, on a machine that has time for both."""


def run(arguments: list[str], out: str, log: str, patience: float) -> NoReturn:
    """Runs the command in the forked process."""
    status = 1
    try:
        for number, file in enumerate((os.devnull, out, log)):
            os.dup2(os.open(file, os.O_RDWR | os.O_APPEND | os.O_CREAT), number)
        for module, name in DEADLINES:
            setattr(module, name, patience * getattr(module, name))
        main(arguments)
    except SystemExit as ending:
        status = int(ending.code or 0)
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        flush_output()
        os._exit(status)


def serve() -> None:
    """Serves requests until standard input ends."""
    running: set[int] = set()
    for line in sys.stdin:
        asked = json.loads(line)
        if "arguments" in asked:
            pid = os.fork() or run(**asked)
            running.add(pid)
            print(pid, flush=True)
        else:
            pid, status = os.waitpid(asked["pid"], 0 if asked["wait"] else os.WNOHANG)
            running.discard(pid)
            print(json.dumps(os.waitstatus_to_exitcode(status) if pid else None), flush=True)
    for pid in running:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


if __name__ == "__main__":
    serve()
