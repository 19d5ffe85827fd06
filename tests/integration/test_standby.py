"""Types docs/operate/standby.md beside a running service, and lets the nodes that were given up return."""

import os
import shutil
import signal

import pytest

from qkms_client.cli.failure import UNAVAILABLE
from runbook_cluster import NODES, open_runbook_cluster
from typed_joins import join, replace_while_joining
from walkthrough import read_blocks

PAGE = "operate/standby.md"
STATUS = "qkms status"

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def write_profile(cluster, name, nodes):
    """Returns the `qkms` of an operator who reaches only these nodes."""
    operator = cluster.folder / "example/operator/profile.toml"
    head, _, _ = operator.read_text().partition("[endpoints]")
    endpoints = "".join(f'{node} = "10.0.0.{number}:9201"\n' for node, number in nodes.items())
    text = f"pin_endpoints = true\n{head}[endpoints]\n{cluster.shell.localize(endpoints)}"
    operator.with_name(f"{name}.toml").write_text(text)
    return f"qkms --profile example/operator/{name}.toml"


def signal_voters(cluster, number):
    for node in NODES:
        os.kill(cluster.shell.servers[f"example/{node}"].pid, number)


def test_a_standby_takes_over_and_the_old_site_stops_when_it_returns(tmp_path):
    with open_runbook_cluster(tmp_path) as cluster:
        shell, service = cluster.shell, cluster.attach()
        add, sign = read_blocks(PAGE, "Set it up")
        [fail_over] = read_blocks(PAGE, "Fail over")
        join(cluster, shell.run(add), "host-4")
        shell.run("qkms-node serve --config standby-1/node.toml", "host-4")
        shell.wait_until(STATUS, r"^standby-1 .* PQC .* standby +learner")
        shell.run(sign)
        cluster.require_watched(service)
        main = write_profile(cluster, "main", {"node-1": 1, "node-2": 2})
        standby = write_profile(cluster, "standby", {"standby-1": 4})

        # A rehearsal in a copy, at the very address that production dials.
        shell.stop("host-4")
        shutil.copytree(tmp_path / "host-4", tmp_path / "trial", symlinks=True)
        config = tmp_path / "trial/standby-1/node.toml"
        config.write_text(config.read_text().replace("/host-4/", "/trial/"))
        signal_voters(cluster, signal.SIGSTOP)  # or their leader would take the copy back before it has led
        assert "counts as a rehearsal" in shell.run(fail_over, "trial")
        shell.wait_until(f"{standby} status", r"^history: a node continued alone")
        signal_voters(cluster, signal.SIGCONT)
        shell.wait_until(f"{standby} status", r"^warning .* does not tell the old", 3)
        shell.run(f"{main} keys create late")
        shell.run(f"echo -n secret | {main} encrypt late > late.bin")
        shell.stop("trial")

        for node in NODES:
            cluster.kill(node)
        assert "rehearsal" not in shell.run(fail_over, "host-4")
        cluster.require_watched(service)

        for node in NODES[:2]:
            cluster.start(node)
        shell.wait_until(f"{standby} status", r"\[second-cluster\] standby-1: node-[12] was given up", 2)
        shell.wait_until(f"{main} status", r"\ACRITICAL: these nodes have stopped")
        refused = f"{main} decrypt late --timeout 1 < late.bin; test $? = {UNAVAILABLE}"
        assert "standby-1 continued alone" in shell.run(refused)
        assert "nothing was changed" in shell.run(
            "qkms-node keep-history --config example/node-1/node.toml", status=1
        )
        cluster.require_watched(service)

        (tmp_path / "phrase").touch(mode=0o600)
        (tmp_path / "phrase").write_text("a passphrase for the old side")
        for node in NODES[:2]:  # one of them has the last entry
            shell.run(
                f"{main} backup save {node}.backup --passphrase-file phrase --node {node} --allow-superseded"
            )
        recover = f"{standby} backup recover %s.backup late --passphrase-file phrase"
        shell.run(f"{recover % NODES[0]} || {recover % NODES[1]}")
        shell.run(f"{standby} keys enable late\n{standby} keys enable late 1")
        assert shell.run(f"{standby} decrypt late < late.bin") == "secret"
        assert "create_key" in shell.run(f"{main} audit query mutations")

        for node in NODES[:2]:
            shell.stop(f"example/{node}")
        [back] = read_blocks(PAGE, "The way back")
        output = replace_while_joining(cluster, back.strip().replace("qkms", standby, 1), "new-1", "node-1")
        assert output.endswith("as a voter\n"), output
        assert "node-1 was given up" not in shell.run(f"{standby} status")
        cluster.require_watched(service)


def test_old_nodes_stop_when_a_restored_node_has_an_old_address(tmp_path):
    with open_runbook_cluster(tmp_path) as cluster:
        shell = cluster.shell
        (tmp_path / "phrase").touch(mode=0o600)
        (tmp_path / "phrase").write_text("a passphrase for the backup")
        shell.run("qkms backup save keys.backup --passphrase-file phrase")
        old = write_profile(cluster, "old", {"node-1": 1, "node-2": 2})
        for node in NODES:
            cluster.kill(node)

        shell.run("qkms-node init --ca example/ca --dir new --for-restore --node node-3=10.0.0.3")
        cluster.start("node-3", "new")
        shell.run("qkms --profile new/operator/profile.toml backup restore keys.backup --passphrase-file phrase")
        for node in NODES[:2]:
            cluster.start(node)
        shell.wait_until(f"{old} status", r"\ACRITICAL: these nodes have stopped")

        shell.stop("new/node-3")
        [keep] = read_blocks("operate/recovery.md", "Keep the old side instead")
        for node in NODES[:2]:
            assert "votes again" in shell.run(keep, f"example/{node}")
        shell.run(f"{old} keys rotate payments")
