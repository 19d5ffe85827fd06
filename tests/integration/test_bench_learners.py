"""The benchmark of learners loads a voter alone, then together with a learner that has joined."""

import pytest

from qkms_chaos.bench.api.learners import bench_learners

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_every_loaded_node_serves_and_reports_its_cpu_time(tmp_path):
    rows = bench_learners(tmp_path / "cluster", 1, 1, 0.5, 1, print)
    assert [(row.learners, list(row.cpu_us)) for row in rows] == [(0, ["node-1"]), (1, ["node-1", "node-2"])] * 2
    assert all(row.per_s > 0 and min(row.cpu_us.values()) > 0 for row in rows)
    assert [row.gain for row in rows if not row.learners] == [1, 1]
