"""A node returns the large buffers of its snapshots and backups to the system, whichever thread has used them."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import os, threading
from qkms_node.cli import serve

THREADS = 6
used = threading.Barrier(THREADS + 1)
one_at_a_time = threading.Lock()

def read_resident_mib():
    return int(open("/proc/self/statm").read().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20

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


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators have no such thresholds")
def test_threads_keep_no_large_buffer_that_they_have_freed():
    assert int(subprocess.check_output([sys.executable, "-c", PROGRAM], stdin=subprocess.DEVNULL)) < 8
