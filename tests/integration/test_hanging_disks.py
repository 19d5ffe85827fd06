"""Nodes whose syncs do not return still give their status, which blames the disks instead of the network."""

from datetime import UTC, datetime

import pytest

from qkms_chaos.faults.faulty_disk import CompilerMissing, FaultyDisk, build_shim
from qkms_client import QkmsError
from qkms_client.verdict.credentials import Caller
from qkms_client.verdict.judge import judge
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import world_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def wait_for_blame(world, nodes, effect):
    """Returns the finding `effect`, once the status has it and blames the disks of these nodes alone."""

    def probe():
        findings = judge(world.operator.status_of_all(), datetime.now(UTC), Caller()).findings
        hanging = {node for each in findings if "not returned" in each.message for node in each.subjects}
        effects = [each for each in findings if each.name == effect]
        misleads = any("network" in each.advice for each in findings)
        if hanging != nodes or not effects or misleads:
            raise NotYet(str(findings))
        return effects[0]

    return wait_for("the status to blame the disks", probe, 20, poll_s=0.5)


def test_the_status_names_disks_that_hang(tmp_path):
    try:
        disk = FaultyDisk(build_shim(tmp_path), tmp_path / "cluster")
    except CompilerMissing as error:
        pytest.skip(str(error))
    layout = open_layout(tmp_path / "cluster", 3)
    with Cluster(layout, environment=dict.fromkeys(layout.nodes, disk.environment)) as cluster:
        cluster.start()
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            world.payments.create_key("orders")
            try:
                disk.fail("sync /node-1/ 0 0 WAIT1000000")
                world.payments.create_key("refunds")
                wait_for_blame(world, {"node-1"}, "node-lagging")

                disk.fail("sync / 0 0 WAIT1000000")
                with pytest.raises(QkmsError):
                    world.payments.encrypt("orders", b"text", timeout=1)
                with pytest.raises(QkmsError):
                    world.payments.create_key("invoices", timeout=8)
                outage = wait_for_blame(world, set(layout.nodes), "no-quorum")
            finally:
                for process in cluster.nodes.values():
                    process.kill()
    assert "the disk is slow or hangs at node-1, node-2, node-3" in outage.message
