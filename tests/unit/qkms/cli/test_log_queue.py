"""A program neither waits for its log nor fails with it, and loses no line that can be written."""

import os
import subprocess
import sys
import time

import pytest

from basics.eventually import until
from basics.full_pipe import full_pipe
from qkms.cli.log_queue import LogQueue
from qkms.cli.priorities import prioritize_by_level
from qkms_client.agent.priorities import prioritize_event
from qkms_dev.cluster.waits import patient

pytestmark = pytest.mark.node

PROGRAM = """
import logging, os, subprocess, sys, warnings
from qkms.cli import log_queue

log_queue.FLUSH_S = float(sys.argv[1])
log = log_queue.queue_output(log_queue.warn_of_dropped, with_stdout=True)
for number in range(2_000):
    log.write(f"fast {number:0100}\\n")
    logging.error("standard %0100d", number)
    os.write(2, b"native %0100d\\n" % number)
    print(f"printed {number:0100}", flush=True)
warnings.warn("a warning")
subprocess.run(["seq", "-f", "child %g", "20000"], check=True)
sys.excepthook(LookupError, LookupError("a traceback"), None)
print("unfinished", end="")
sys.exit(7)
"""


def run(flush_s, **streams):
    return subprocess.run([sys.executable, "-c", PROGRAM, str(flush_s)], timeout=patient(30), **streams)


def test_every_writer_reaches_its_stream_before_the_exit():
    done = run(patient(30), capture_output=True, text=True)
    assert done.returncode == 7
    lines = done.stderr.splitlines()
    for prefix in ("fast ", "ERROR:root:standard ", "native "):
        assert [int(line.removeprefix(prefix)) for line in lines if line.startswith(prefix)] == list(range(2_000))
    assert "UserWarning: a warning" in done.stderr
    assert "LookupError: a traceback" in lines
    assert done.stdout.count("\n") == 22_000
    assert done.stdout.endswith("child 20000\nunfinished")


@pytest.mark.parametrize("fault", ["stuck", "stuck and non-blocking", "closed", "full disk"])
def test_broken_log_changes_nothing(fault):
    with full_pipe() as (reader, writer), open("/dev/full", "wb") as disk:  # noqa: PTH123
        os.set_blocking(writer.fileno(), fault != "stuck and non-blocking")
        if fault == "closed":
            reader.close()
        log = disk if fault == "full disk" else writer
        assert run(0.05, stdout=log, stderr=log).returncode == 7


def test_full_queue_drops_whole_lines_and_reports_them_later():
    reports = []
    with full_pipe() as (reader, writer):
        queue = LogQueue(writer.fileno(), reports.append, max_bytes=30)
        for number in range(10):
            queue.write(f"line {number}\n")
        assert (queue.dropped, reports) == (6, [])
        assert [reader.readline().lstrip(b"\0") for _ in range(4)] == [b"line %d\n" % n for n in range(4)]
        until(lambda: reports)
        queue.write("later\n")
        assert (reader.readline(), reports) == (b"later\n", [6])


def test_line_that_a_full_disk_cut_off_does_not_spoil_the_next(tmp_path):
    program = """
import resource, time
from qkms.cli.log_queue import count_dropped, queue_output, warn_of_dropped

log, limits = queue_output(warn_of_dropped), resource.getrlimit(resource.RLIMIT_FSIZE)
resource.setrlimit(resource.RLIMIT_FSIZE, (9, limits[1]))
log.write("first\\nsecond\\nthird\\n")
while not count_dropped():
    time.sleep(0.005)
resource.setrlimit(resource.RLIMIT_FSIZE, limits)
log.write("fourth\\n")
input()
"""
    path = tmp_path / "log"
    with path.open("wb") as log:
        process = subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stderr=log)
    until(lambda: "dropped" in path.read_text())
    process.communicate(b"\n")
    *lines, report = path.read_text().splitlines()
    assert lines == ["first", "sec", "fourth"]
    assert "2 lines" in report


@pytest.mark.parametrize("is_journal", [True, False])
@pytest.mark.parametrize(
    ("prioritize", "line", "priority"),
    [
        (prioritize_by_level, '{"event": "node.ready", "level": "info"}', 6),
        (prioritize_by_level, '{"level": "warning", "key": " \\"level\\": \\"debug\\""}', 4),
        (prioritize_by_level, '{"event": "node.failed", "level": "critical"}', 2),
        (prioritize_by_level, "qkms-node: node.toml: cannot be read", 3),
        (prioritize_event, "installed: tunnel a-b", 6),
        (prioritize_event, '{"time": "2026-01-31T12:00:00", "event": "waiting"}', 4),
        (prioritize_event, "qkms: PERMISSION_DENIED", 3),
    ],
)
def test_only_the_journal_gets_priorities(tmp_path, monkeypatch, is_journal, prioritize, line, priority):
    path = tmp_path / "log"
    with path.open("wb") as file:
        journal = (path if is_journal else tmp_path).stat()
        monkeypatch.setenv("JOURNAL_STREAM", f"{journal.st_dev}:{journal.st_ino}")
        queue = LogQueue(file.fileno(), print, prioritize=prioritize)
        queue.write(f"{line}\n" * 2)
        queue.close(time.monotonic() + patient(30))
    assert path.read_text() == (f"<{priority}>{line}\n" if is_journal else f"{line}\n") * 2
