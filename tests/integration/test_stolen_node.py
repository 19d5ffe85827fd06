"""In the example `witness`, a node is stolen while the other site is down, and an operator types the runbook."""

from contextlib import closing

import pytest

from deployments.installed_programs import BIN
from qkd_rigs.topologies import edit_example
from qkms_dev.cluster.waits import patient
from runbooks.walkthrough import Shell, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SERVE = "qkms-node serve --config node.toml"


@pytest.fixture
def shell(tmp_path):
    with closing(Shell(tmp_path, BIN)) as shell:
        text = edit_example("witness").decode()
        for number, port in enumerate((9101, 9111, 9121), 1):
            text = text.replace(f"127.0.0.1:{port}", f"10.0.0.{number}")
        (tmp_path / "witness.toml").write_text(shell.localize(text.replace("127.0.0.1", "10.0.0.9")))
        shell.run("qkms-node init --topology witness.toml --dir example")
        profile = tmp_path / "example/operator/profile.toml"
        profile.write_text(f"timeout_s = {patient(30.0)}\n{profile.read_text()}")
        shell.run(f"export QKMS_PROFILE={profile}")
        shell.run("qkms-kme serve --network witness.toml --dir example/kmes")
        for node in ("west-1", "east-1", "cloud-1"):
            shell.run(SERVE, f"example/{node}")
        yield shell


def test_a_node_whose_removal_is_refused_is_locked_out(shell):
    shell.run("qkms sites prefer west")  # in the cluster's first moments
    shell.run("qkms keys create payments --timeout 2m\necho secret | qkms encrypt payments > encrypted")
    shell.stop("example/east-1")
    shell.run("qkms keys rotate payments")
    refusal = shell.run(f"qkms cluster remove west-1 --yes --timeout {patient(1.0)} || echo exit $?")
    assert refusal.endswith("exit 4\n")
    assert "west-1 can leave only when east-1 runs and votes" in refusal

    [revoke] = read_blocks("operate/members.md", "Lock out a stolen node")
    shell.run(revoke.replace("spiffe://example/", "spiffe://witness/"))
    shell.wait_until("qkms status || true", "no-quorum")

    shell.stop("example/west-1")  # in place of the firewall
    shell.run(SERVE, "example/east-1")
    shell.wait_until("qkms status || true", "witness-ahead")
    shell.run("qkms-node trust-witness --config example/east-1/node.toml --yes")
    assert "west-1 is no longer a member" in shell.run("qkms cluster remove west-1")
    assert "secret" in shell.run("qkms decrypt payments < encrypted")
