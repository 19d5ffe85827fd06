"""A node returns the memory that it has freed to the system, whichever thread has used it."""

import platform
import subprocess
import sys

import pytest

from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.waits import NotYet, patient

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators have no such settings"),
]

PREAMBLE = """
import asyncio, os, threading

def read_resident_mib():
    return int(open("/proc/self/statm").read().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20
"""

LARGE_BUFFERS = """
from qkms_node.cli import serve

THREADS = 6
used = threading.Barrier(THREADS + 1)
one_at_a_time = threading.Lock()

def use_buffers():
    with one_at_a_time:
        for _ in range(2):
            bytearray(8 << 20)
    used.wait()
    threading.Event().wait()

def report(*_):
    before = read_resident_mib()
    for _ in range(THREADS):
        threading.Thread(target=use_buffers).start()
    used.wait()
    print(read_resident_mib() - before, flush=True)
    os._exit(0)

serve._log_as_json = report
serve.serve(None, None)
"""

SMALL_BUFFERS = """
from qkms_node import process_memory

def keep_every_hundredth():
    return [os.urandom(16 << 10) for _ in range(4_000)][99::100]

async def main():
    process_memory.RELEASE_PERIOD_S = 0.01
    releasing = asyncio.create_task(process_memory.release_memory_periodically())
    before = read_resident_mib()
    for _ in range(2):
        kept = await asyncio.to_thread(keep_every_hundredth)
        while read_resident_mib() - before >= 8:
            await asyncio.sleep(0.01)
    print(read_resident_mib() - before)

asyncio.run(main())
"""

NOTING_NODE = """
import runpy, sys
from pathlib import Path
from qkms_node import process_memory

process_memory.RELEASE_PERIOD_S = 0.01
process_memory.release_freed_memory = Path(sys.argv.pop()).touch
runpy.run_module("qkms_node", run_name="__main__")
"""


def run(program):
    command = [sys.executable, "-c", PREAMBLE + program]
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, timeout=patient(30))


def test_threads_keep_no_large_buffer_that_they_have_freed():
    assert int(run(LARGE_BUFFERS)) < 8


def test_memory_that_was_freed_between_buffers_in_use_is_returned():
    assert int(run(SMALL_BUFFERS)) < 8


def test_a_running_node_returns_memory_unasked(tmp_path):
    note = tmp_path / "released"

    def require_note():
        if not note.exists():
            raise NotYet("it has released no memory")

    with Cluster(open_layout(tmp_path / "cluster", nodes=1)) as cluster:
        cluster.prepare()
        [(name, node)] = cluster.nodes.items()
        config = cluster.layout.config(name)
        node.command = (sys.executable, "-c", NOTING_NODE, "serve", "--config", str(config), str(note))
        node.start()
        node.wait_ready(require_note)
