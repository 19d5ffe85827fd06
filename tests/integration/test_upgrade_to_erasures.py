"""Nodes of 0.13.0 are upgraded while an operator rotates, retires and erases keys."""

import shutil

import pytest

from qkms_client import VersionState, errors
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters import released
from runbooks.runbook_cluster import INIT, NODES, open_runbook_cluster

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.soak(reason="test_rolling_upgrade.py upgrades the last release under load"),
]


def test_selections_work_throughout_and_erasures_wait_for_the_last_node(tmp_path):
    old = released.install("4c8fea4").parent

    def create_with_old_release(cluster):
        shutil.rmtree(tmp_path / "example")
        cluster.shell.run(f"{old}/{INIT}")
        cluster.program = f"{old}/qkms-node"

    with open_runbook_cluster(tmp_path, create_with_old_release) as cluster:
        kms = cluster.operator
        run = cluster.shell.run

        def upgrade(node, version):
            cluster.shell.stop(f"example/{node}")
            cluster.program = "qkms-node"
            cluster.start(node)

            def probe():
                try:
                    statuses = [kms.status(each, timeout=patient(2)) for each in NODES]
                except errors.QkmsError as error:
                    raise NotYet(str(error)) from None
                seen = {(each.cluster_version, each.revision, each.state_digest) for each in statuses}
                if len(seen) > 1 or statuses[0].cluster_version != version:
                    raise NotYet(str(seen))

            wait_for(f"equal ledgers at version {version}", probe, 60)

        for number in range(3):
            kms.create_key(f"customer-{number}")
        rotate = "qkms keys rotate --prefix customer- --yes --request-id 5f0d1f0e-8f1c-4d55-9d8e-1b1f6a1c2e01"
        retire = "qkms keys retire --prefix customer- --older-versions --quiet 0s --yes"
        run(rotate)
        run(retire)
        for node, version in zip(NODES, (21, 21, 22), strict=True):
            assert "UPGRADE_REQUIRED" in run("qkms keys erase customer-0", status=3)
            assert "retire it again after the upgrade" in run(retire, status=7)
            assert run(rotate).count("by an earlier run") == 3
            upgrade(node, version)

        run(retire)
        assert kms.list_versions("customer-1")[0].state is VersionState.SUSPENDED, "the quiet time begins now"
        run(retire)
        assert kms.list_versions("customer-1")[0].state is VersionState.DESTROY_SCHEDULED
        run("qkms keys erase customer-0")
        assert "DISABLED" in run(f"{old}/qkms keys get customer-0")
        assert run(f"{old}/qkms keys versions customer-0").count("DESTROY_SCHEDULED") == 2
        assert "counted since" in run(f"{old}/qkms keys usage")
