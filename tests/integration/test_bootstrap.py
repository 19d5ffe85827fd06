"""From `qkms-node init` to a service with its own certificate, by the commands that a newcomer types."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

BIN = Path(sys.executable).parent


def run(*command: str, profile: Path | None = None) -> subprocess.CompletedProcess[str]:
    environment = os.environ | ({"QKMS_PROFILE": str(profile)} if profile else {})
    return subprocess.run(
        [BIN / command[0], *command[1:]], capture_output=True, text=True, timeout=patient(60), env=environment
    )


def first_port() -> int:
    """A free port, like those that init derives from it."""
    while True:
        [port] = free_ports(1)
        try:
            for following in (port + 100, port + 102, port + 103):
                free_ports(1, range(following, following + 1))
        except OSError:
            continue
        return port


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
