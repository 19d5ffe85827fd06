"""A network of namespaces is removed however its driver ends."""

import os
import signal
import subprocess
import sys

import pytest

from qkms_chaos.faults import namespaces
from qkms_dev.cluster.waits import NotYet, patient, wait_for

DRIVER = """
import sys
from pathlib import Path
from qkms_chaos.faults.namespaces import NamespaceNetwork
from qkms_dev.cluster.layout import open_layout

with NamespaceNetwork(open_layout(Path(sys.argv[1]), 2)) as network:
    network.cut([("node-1", "node-2")])
    print(flush=True)
    sys.stdin.readline()
"""


def list_parts(pid):
    mark = f"{pid % 1_000_000:x}"
    listings = ("ip", "-brief", "link"), ("ip", "netns", "list"), ("nft", "list", "tables")
    names = {
        word.partition("@")[0] for each in listings for word in subprocess.check_output(each, text=True).split()
    }
    return names & {f"qb{mark}", f"qc{mark}-1", f"qkms-{mark}-1", f"qkms-{mark}-2", f"qkms_{mark}"}


@pytest.mark.parametrize("killed", [False, True])
def test_driver_leaves_nothing_behind(tmp_path, killed):
    if why := namespaces.unavailable():
        pytest.skip(why)
    command = [sys.executable, "-c", DRIVER, tmp_path]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
    ) as driver:
        driver.stdout.readline()
        assert len(list_parts(driver.pid)) == 5
        if killed:
            os.killpg(driver.pid, signal.SIGKILL)

    def removed():
        if left := list_parts(driver.pid):
            raise NotYet(f"{left} still exist")

    wait_for("the end of the network", removed, patient(10))
