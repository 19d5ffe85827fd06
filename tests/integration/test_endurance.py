"""One minute of the endurance run, with its start and its checks."""

import pytest

from ci.verdicts import require_no_breaches
from qkms_chaos.endurance.run import TURNOVERS, run_endurance

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.unforked]


def test_a_cluster_endures_ordinary_use(tmp_path):
    verdict = run_endurance(tmp_path, 1, 50, print)
    require_no_breaches(verdict.breaches)
    assert [name for name in TURNOVERS if not verdict.figures[name]] == []
    assert verdict.figures["let calls expire"]["ok"]
