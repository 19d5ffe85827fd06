"""From `qkms-node init` to a service with its own certificate, by the commands that a newcomer types."""

from pathlib import Path

import pytest

from deployments.installed_programs import BIN, run
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet
from real_clusters.init_ports import first_port

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_a_newcomer_founds_a_cluster_and_admits_a_service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    done = run("qkms-node", "init", "--cluster", "example", "--node", f"node-1=127.0.0.1:{first_port()}")
    assert done.returncode == 0, done.stderr
    config = "example/node-1/node.toml"
    assert run("qkms-node", "check", "--config", config).returncode == 0
    operator = Path("example/operator/profile.toml").absolute()
    node = Process("node-1", [str(BIN / "qkms-node"), "serve", "--config", config], tmp_path / "node.log")
    node.start()
    try:

        def probe() -> None:
            status = run("qkms", "status", profile=operator)
            if "leader" not in status.stdout:
                raise NotYet(status.stdout + status.stderr)

        node.wait_ready(probe)
        for command in (
            "cert issue service billing --ca example/ca",
            "policy create billing-keys --allow keys.* --allow crypto.* --key billing.*",
            "role create billing --policy billing-keys --principal spiffe://example/service/billing",
        ):
            done = run("qkms", *command.split(), profile=operator)
            assert done.returncode == 0, done.stderr
        billing = Path("billing/profile.toml").absolute()
        assert run("qkms", "keys", "create", "billing.cards", profile=billing).returncode == 0
        assert "PERMISSION_DENIED" in run("qkms", "keys", "create", "other", profile=billing).stderr
        before = Path("billing/billing.pem").read_bytes()
        assert run("qkms", "cert", "renew", "billing/billing.pem", "--ca", "example/ca").returncode == 0
        assert Path("billing/billing.pem").read_bytes() != before
        assert run("qkms", "keys", "rotate", "billing.cards", profile=billing).returncode == 0
    finally:
        node.terminate()
