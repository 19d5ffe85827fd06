"""The role that deploy.md recommends for daily work can neither copy nor destroy a key."""

import pytest

from runbooks.runbook_cluster import open_runbook_cluster
from runbooks.walkthrough import read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

REFUSED = (
    "backup save all.backup --passphrase-file passphrase",
    "recovery init",
    "keys destroy payments 3",
    "keys delete own",
    "keys update payments --min-decrypt-version 4",
    "encrypt payments < passphrase",
    "token create spiffe://example/service/shop",
    "role create more --policy shop --principal spiffe://example/auditor/dana",
    "cluster add node-4 --raft-address 10.0.0.4:9101 --rpc-address 10.0.0.4:9201",
)


def test_the_daily_role_gets_no_key(tmp_path):
    (tmp_path / "passphrase").touch(0o600)
    (tmp_path / "passphrase").write_text("correct horse battery staple")
    with open_runbook_cluster(tmp_path) as cluster:
        shell = cluster.shell
        shell.run(*read_blocks("operate/deploy.md", "Lock the operator away"))
        assert not cluster.operator.explain_policy(
            "spiffe://example/auditor/dana", "keys.export", key="payments"
        ).allowed
        shell.run("export QKMS_PROFILE=$PWD/dana/profile.toml")
        shell.run("qkms keys create own\nqkms keys rotate payments\nqkms status\nqkms audit query mutations")
        for command in REFUSED:
            assert "PERMISSION_DENIED" in shell.run(f"qkms {command}", status=3), command
