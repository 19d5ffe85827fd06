"""Nodes of 0.12.0 are upgraded with a destruction pending, a removal and a rollback, while its SDK uses them."""

import shutil
from datetime import timedelta

import pytest

from qkms_client import CertificateSelector, VersionState, errors
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters import released
from runbooks.runbook_cluster import INIT, NODES, open_runbook_cluster
from runbooks.typed_joins import replace_while_joining

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.soak(reason="test_rolling_upgrade.py upgrades the last release under load"),
]

GUEST = "spiffe://example/service/guest"


def wait_for_agreement(kms, nodes, version):
    def probe():
        try:
            statuses = [kms.status(node, timeout=patient(2)) for node in nodes]
        except errors.QkmsError as error:
            raise NotYet(str(error)) from None
        seen = {(each.cluster_version, each.revision, each.state_digest) for each in statuses}
        if len(seen) > 1 or statuses[0].cluster_version != version:
            raise NotYet(str(seen))

    wait_for(f"equal ledgers at version {version}", probe, 60)


def test_the_new_rules_begin_only_when_the_last_node_is_upgraded(tmp_path):
    old = released.install("a5aed4a").parent

    def create_with_old_release(cluster):
        shutil.rmtree(tmp_path / "example")
        cluster.shell.run(f"{old}/{INIT}")
        cluster.program = f"{old}/qkms-node"

    with open_runbook_cluster(tmp_path, create_with_old_release) as cluster:
        kms = cluster.operator
        shell = cluster.shell

        def restart(node, program, members, version=20):
            shell.stop(f"example/{node}")
            cluster.program = program
            cluster.start(node)
            wait_for_agreement(kms, members, version)

        def read_old_version():
            return kms.list_versions("payroll")[0]

        def ask_for_old_version():
            with pytest.raises(errors.VersionDestroyed):
                kms.decrypt("payroll", ciphertext)

        service = cluster.attach(old / "python")
        kms.create_key("payroll")
        ciphertext = kms.encrypt("payroll", b"old")
        kms.rotate_key("payroll")
        due = kms.destroy_version("payroll", 1, grace=timedelta(minutes=10)).destroy_time
        token = kms.create_token(GUEST, ttl=timedelta(hours=1)).record.name

        # Both releases apply each of these commands, and must keep equal ledgers.
        restart("node-1", "qkms-node", NODES)
        restart("node-2", "qkms-node", NODES)
        shell.run("qkms cluster transfer node-1")
        ask_for_old_version()
        shell.wait_until("qkms status || true", "keys/payroll/versions/1 is scheduled for destruction")
        kms.update_key("payroll", deletion_protection=True)
        assert token in kms.revoke_certificates(CertificateSelector(principal=GUEST), force=True).impact.leftovers
        cluster.program = "qkms-node"
        replace = "qkms cluster replace node-2 node-4 --host 10.0.0.4 --ca example/ca"
        assert "could not revoke its CA" in replace_while_joining(cluster, replace, "host-4", "node-4")
        shell.stop("example/node-2")
        members = ("node-1", "node-3", "node-4")
        wait_for_agreement(kms, members, 20)
        assert read_old_version().destroy_time == due

        restart("node-1", f"{old}/qkms-node", members)
        cluster.require_watched(service)
        restart("node-1", "qkms-node", members)
        restart("node-3", "qkms-node", members, 21)

        def require_postponed():
            ask_for_old_version()
            if read_old_version().destroy_time == due:
                raise NotYet("the erasure keeps its date")

        wait_for("the postponement", require_postponed, 20)
        assert read_old_version().state is VersionState.DESTROY_SCHEDULED
        assert "warning [version-still-needed]" in shell.run("qkms status --check --json", status=10)
        assert "keys/payroll/versions/1" in shell.run(f"{old}/qkms status || true")
        assert kms.revoke_certificates(CertificateSelector(principal=GUEST), force=True).impact.ended == (token,)
        assert "could not revoke" not in shell.run("qkms cluster remove node-1 --yes")
        assert [each.reason for each in kms.list_revocations() if each.selector.issuer] == [
            "its node node-1 was removed"
        ]
        wait_for_agreement(kms, members[1:], 21)
        cluster.require_watched(service)
        assert service.errors == []
