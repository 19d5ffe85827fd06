"""A node and its workers write no core files, and other processes of the user cannot trace them."""

import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, os, resource
from {module} import {function} as start

def report(*_, **__):
    PR_GET_DUMPABLE = 3
    dumpable = ctypes.CDLL(None).prctl(PR_GET_DUMPABLE, 0, 0, 0, 0)
    print(resource.getrlimit(resource.RLIMIT_CORE), dumpable, flush=True)
    os._exit(0)

start.__globals__["{first_step}"] = report
start({arguments})
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has prctl")
@pytest.mark.parametrize(
    ("module", "function", "arguments", "first_step"),
    [
        ("qkms_node.cli.serve", "serve", "None, None", "_log_as_json"),
        ("qkms_node.service.work.process", "_serve", "", "suppress"),
    ],
    ids=["node", "worker"],
)
def test_core_files_and_debuggers_are_disabled(module, function, arguments, first_step):
    program = PROGRAM.format(module=module, function=function, arguments=arguments, first_step=first_step)
    assert subprocess.check_output([sys.executable, "-c", program], stdin=subprocess.DEVNULL) == b"(0, 0) 0\n"
