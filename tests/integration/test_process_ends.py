"""A process ends when a thread of it has died, and on SIGTERM while it starts, also as process 1.

It does not end under libfaketime, as the scenario clock-jump runs it.
"""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from qkms_chaos.faults.faulty_clock import FaultyClock
from qkms_chaos.faults.network import Unsupported
from qkms_dev.cluster.config import overlay_file
from qkms_dev.cluster.waits import patient
from real_clusters.init_ports import first_port
from runbooks.typed_site import TypedSite

pytestmark = [pytest.mark.unforked, pytest.mark.cluster, pytest.mark.slow]

# It sleeps in short steps, because Python runs a signal's handler only between instructions or when the signal
# interrupts a system call. One long sleep would miss a signal that arrives just before the call.
LOAD_FOREVER = """
import time

def load_forever(*_):
    print("starting", flush=True)
    while True:
        time.sleep(0.01)
"""
SLOW_IMPORT = f"""{LOAD_FOREVER}
from qkms.cli import entry_points

entry_points.load_module = load_forever
entry_points.qkms_kme()
"""
SLOW_JOURNAL = f"""{LOAD_FOREVER}
from qkms.cli.entry_points import qkms_node
from qkms_node.consensus import ticker

ticker.DurableJournal = load_forever
qkms_node()
"""
DEAD_AUDIT_THREAD = """
import time
from qkms.cli.entry_points import qkms_node
from qkms_node.audit.call_log import CallLog
from qkms_node.cli import ending

def fail(_):
    raise LookupError("secret")

CallLog._write_waiting = fail
CallLog.close = lambda _: time.sleep(3_600)
ending.STOP_S = 0.1
qkms_node()
"""
FAILING_SLEEP = """
import threading, time
from qkms.cli.entry_points import qkms_node

def fail_once_the_node_runs(seconds, sleep=time.sleep):
    if threading.current_thread().name == "qkms-log" and threading.excepthook is not threading.__excepthook__:
        raise OSError(22, "Invalid argument")
    sleep(seconds)

time.sleep = fail_once_the_node_runs
qkms_node()
"""


@pytest.fixture(scope="module")
def serve(tmp_path_factory):
    """The arguments that run a node."""
    site = TypedSite(tmp_path_factory.mktemp("site"))
    site.typed(f"qkms-node init --cluster example --node node-1=127.0.0.1:{first_port()}")
    config = site.folder / "example/node-1/node.toml"
    overlay_file(config, {"node": {"rpc": {"drain_ms": 100}}}, "node")
    return "serve", "--config", config


@contextmanager
def as_process_1(program, *arguments):
    namespace = "unshare", "--map-root-user", "--pid", "--kill-child"
    with subprocess.Popen(
        [*namespace, sys.executable, "-c", program, *arguments], stdout=subprocess.PIPE
    ) as parent:
        try:
            assert parent.stdout.readline() == b"starting\n"
            yield parent, int(Path(f"/proc/{parent.pid}/task/{parent.pid}/children").read_text())
        finally:
            parent.kill()


def test_process_1_ends_while_its_modules_load():
    with as_process_1(SLOW_IMPORT) as (parent, pid):
        os.kill(pid, signal.SIGTERM)
        assert parent.wait(patient(10)) == 128 + signal.SIGTERM


def test_node_stops_while_its_journal_loads(serve):
    with as_process_1(SLOW_JOURNAL, *serve) as (parent, pid):
        os.kill(pid, signal.SIGTERM)
        assert parent.wait(patient(10)) == 0


def test_dead_thread_ends_the_node_even_if_stopping_hangs(serve):
    command = [sys.executable, "-c", DEAD_AUDIT_THREAD, *serve]
    done = subprocess.run(command, capture_output=True, text=True, timeout=patient(30))
    assert done.returncode == 1
    assert re.search(
        r'thread qkms-audit: LookupError at <string>:8 from \w+.py:\d+", "event": "node.failed"', done.stderr
    )
    assert "secret" not in done.stderr


def test_node_says_why_it_ends_if_the_thread_of_its_log_has_died(serve):
    command = [sys.executable, "-c", FAILING_SLEEP, *serve]
    done = subprocess.run(command, capture_output=True, text=True, timeout=patient(30))
    assert done.returncode == 1
    assert re.search(r'"reason": "thread qkms-log: OSError at [^"]+", "event": "node.failed"', done.stderr)


def test_node_runs_and_stops_under_a_wrong_clock(serve, tmp_path):
    try:
        clock = FaultyClock(tmp_path / "clock")
    except Unsupported as error:
        pytest.skip(str(error))
    clock.set(3 * 3_600)
    command = [sys.executable, "-m", "qkms_node", *serve]
    environment = os.environ | clock.environment
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as node:
        started = next((json.loads(line) for line in node.stderr if '"event": "node.ready"' in line), None)
        node.terminate()
        rest = node.stderr.read()
    assert (node.returncode, '"event": "node.stopped"' in rest) == (0, True), rest
    assert datetime.fromisoformat(started["timestamp"]) - datetime.now(UTC) > timedelta(hours=2)
