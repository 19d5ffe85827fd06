"""Types docs/operate/standby.md beside a running service, and lets the nodes that were given up return."""

import os
import shutil
import signal

import pytest

from qkms_client.cli.printing.failure import REFUSED, UNAVAILABLE
from runbooks.runbook_cluster import NODES, open_runbook_cluster
from runbooks.typed_joins import join, replace_while_joining
from runbooks.walkthrough import by_hand, read_blocks, require_shown

PAGE = "operate/standby.md"
RECOVERY = "operate/recovery.md"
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


def run_drill(cluster, service):
    shell = cluster.shell
    encrypt, rehearse, write_drill_profile, use = read_blocks(PAGE, "Run a drill")
    rehearse = by_hand(rehearse, "../host-4/standby-1/node.toml")
    scratch = cluster.folder / "drill"
    scratch.mkdir()
    shell.run(f"export TMPDIR={scratch}\n{encrypt}")
    assert "give another --port" in shell.run(f"env {rehearse.strip()} --port 9201", "drill", status=1)
    shell.run(rehearse, "drill")
    output = shell.run(f"{write_drill_profile}\n{use}")
    assert output.startswith("from production")
    assert "keys are served and writes work" in output
    assert "history: a node continued alone" in output
    members = shell.run("qkms --profile example/operator/drill.toml cluster members --json")
    assert ":9291" in members
    assert cluster.require_watched(service) < 100, "production must not have the numbers of a new history"
    assert "history:" not in shell.run(STATUS)
    assert list(scratch.glob("qkms-rehearsal-*"))
    shell.stop("drill")
    require_shown(PAGE, "Run a drill", output + (scratch / "server.log").read_text())
    assert not list(scratch.glob("qkms-rehearsal-*"))


def test_a_standby_takes_over_and_the_old_site_stops_when_it_returns(tmp_path):
    with open_runbook_cluster(tmp_path) as cluster:
        shell = cluster.shell
        service = cluster.attach()
        add, sign = read_blocks(PAGE, "Set it up")
        preview, fail_over = (by_hand(block, "standby-1/node.toml") for block in read_blocks(PAGE, "Fail over"))
        join(cluster, shell.run(add), "host-4")
        shell.run("qkms-node serve --config standby-1/node.toml", "host-4")
        shell.wait_until(STATUS, r"^standby-1 .* PQC .* standby +learner")
        shell.run(sign)
        shell.wait_until_shown("qkms cluster members", PAGE, "Set it up")
        cluster.require_watched(service)
        main = write_profile(cluster, "main", {"node-1": 1, "node-2": 2})
        standby = write_profile(cluster, "standby", {"standby-1": 4})

        run_drill(cluster, service)

        # A copy would have the very address that services and voters dial.
        shell.stop("host-4")
        shutil.copytree(tmp_path / "host-4", tmp_path / "trial", symlinks=True)
        config = tmp_path / "trial/standby-1/node.toml"
        config.write_text(config.read_text().replace("/host-4/", "/trial/"))
        command = fail_over.splitlines()[0]
        assert "the cluster still has a quorum" in shell.run(command, "trial", status=1)
        reachable = config.read_text()
        config.write_text(reachable.replace(":9201", ":9209"))  # as if a firewall passed only Raft
        assert "still accepts Raft connections" in shell.run(command, "trial", status=1)
        config.write_text(reachable.replace(":9201", ":9209").replace(":9101", ":9109"))
        for remembered in config.parent.glob("*.members.json"):
            remembered.unlink()
        assert "now the only member" in shell.run(command, "trial")
        config.write_text(reachable)
        assert "does not start" in shell.run(f"env qkms-node serve --config {config}", status=1)
        shell.run(f"{main} keys create late")
        shell.run(f"echo -n secret | {main} encrypt late > late.bin")

        for node in NODES:
            cluster.kill(node)
        shell.run("qkms-node serve --config standby-1/node.toml", "host-4")
        shell.wait_until_shown(f"{standby} status", PAGE, "Fail over")
        shell.stop("host-4")
        data = tmp_path / "host-4/standby-1/data"
        shutil.copytree(data.rename(tmp_path / "old-disk"), data)
        assert "This node's log ends with entry" in shell.run(preview, "host-4", status=1)
        shell.run(fail_over, "host-4")
        cluster.require_watched(service, in_new_history=True)

        for node in NODES[:2]:
            cluster.start(node)
        shell.wait_until(f"{standby} status", r"\[second-cluster\] standby-1: node-[12] was given up", 2)
        shell.wait_until(f"{main} status", r"\ACRITICAL: these nodes have stopped")
        shell.require_shown(PAGE, "Fail over")
        shell.require_shown(RECOVERY, "An old majority must not return")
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
        [back] = read_blocks(PAGE, "Return to the main site")
        output = replace_while_joining(cluster, back.strip().replace("qkms", standby, 1), "new-1", "node-1")
        assert output.endswith("as a voter\n"), output
        shell.require_shown(PAGE, "Return to the main site")
        assert "node-1 was given up" not in shell.run(f"{standby} status")
        cluster.require_watched(service)


def test_old_nodes_stop_when_a_restored_node_has_an_old_address(tmp_path):
    with open_runbook_cluster(tmp_path) as cluster:
        shell = cluster.shell
        (tmp_path / "phrase").touch(mode=0o600)
        (tmp_path / "phrase").write_text("a passphrase for the backup")
        shell.run("qkms backup save keys.backup --passphrase-file phrase")
        old = write_profile(cluster, "old", {"node-1": 1, "node-2": 2})
        cluster.kill("node-3")

        shell.run("qkms-node init --ca example/ca --dir new --for-restore --node node-3=10.0.0.3")
        old_voters = [shell.servers[f"example/{node}"].pid for node in NODES[:2]]
        for pid in old_voters:  # a node that they dial would bootstrap no cluster
            os.kill(pid, signal.SIGSTOP)
        cluster.start("node-3", "new")
        shell.wait_until("qkms --profile new/operator/profile.toml status", r"^node-3 .* leader .* PQC")
        for pid in old_voters:
            os.kill(pid, signal.SIGCONT)
        shell.run(f"{old} keys create alive")
        restore = "qkms --profile new/operator/profile.toml backup restore keys.backup --passphrase-file phrase"
        assert "still has a quorum" in shell.run(restore, status=REFUSED)
        for node in NODES[:2]:
            cluster.kill(node)
        shell.run(restore)
        for node in NODES[:2]:
            cluster.start(node)
        shell.wait_until(f"{old} status", r"\ACRITICAL: these nodes have stopped")

        shell.stop("new/node-3")
        [keep] = read_blocks(RECOVERY, "Keep the old side instead")
        for node in NODES[:2]:
            assert "votes again" in shell.run(by_hand(keep), f"example/{node}")
        shell.run(f"{old} keys rotate payments")
        shell.wait_until(f"{old} status", r"^history: this side was kept at ")
        shell.require_shown(RECOVERY, "Keep the old side instead")
