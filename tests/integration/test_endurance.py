"""One minute of the endurance run, with its start and its checks."""

import json
import subprocess
import sys

import pytest

from ci.verdicts import require_no_breaches
from qkms_chaos.endurance.run import TURNOVERS

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.unforked]


def test_a_cluster_endures_ordinary_use(tmp_path):
    # In a process of its own, because abandoned clients leave their sockets to the garbage collector, which warns.
    command = [sys.executable, "-m", "qkms_chaos", "run", "endurance", "--seconds=50", "--json", "--dir", tmp_path]
    verdict = json.loads(subprocess.run(command, stdout=subprocess.PIPE).stdout)
    require_no_breaches(verdict["breaches"])
    assert [name for name in TURNOVERS if not verdict["figures"][name]] == []
    assert verdict["figures"]["deleted keys"]
    assert verdict["figures"]["let calls expire"]["ok"]
