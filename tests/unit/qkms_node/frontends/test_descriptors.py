"""Listeners leave file descriptors for the rest of the node."""

import subprocess
import sys

import pytest

pytest.importorskip("resource")

PROGRAM = """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 400))
from qkms_node.frontends.descriptors import max_rpc_connections
from qkms.system import raise_open_files_limit
raise_open_files_limit()
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0], max_rpc_connections())
"""


def test_two_listeners_share_what_the_node_does_not_need() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["400", "150"]
