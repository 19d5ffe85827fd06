"""`qkms status` follows a cluster of real processes from health to two histories."""

import json
import os
import re
import shutil
import signal
from tempfile import TemporaryDirectory

import pytest
from click.testing import CliRunner

from qkms_client.cli.main import main
from qkms_dev.cluster.waits import NotYet, wait_for
from runbooks.runbook_cluster import open_runbook_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture
def site(tmp_path):
    def move_secrets(_):
        for path in (*tmp_path.glob("example/node-*/*.passphrase"), *tmp_path.glob("example/node-*/node.key")):
            path.symlink_to(shutil.move(path, f"{memory}/{path.parent.name}-{path.name}"))
        for config in tmp_path.glob("example/node-*/node.toml"):
            config.write_text(config.read_text().replace('"seal.key"', f'"{memory}/{config.parent.name}.key"'))

    with TemporaryDirectory(dir="/dev/shm") as memory, open_runbook_cluster(tmp_path, move_secrets) as cluster:
        yield cluster


def test_status_from_health_to_two_histories(site):
    operator = site.folder / "example/operator/profile.toml"

    def status(*arguments, profile=operator):
        return CliRunner().invoke(main, ["--profile", str(profile), "status", *arguments])

    def expect(code, first_line, *findings, **where):
        expected = [*findings, "still-classical"]

        def check():
            done = status("--check", **where)
            found = re.findall(r"^\w+ \[(\S+)\]", done.stdout, re.MULTILINE)
            if (done.exit_code, found) != (code, expected) or not done.stdout.startswith(first_line):
                raise NotYet(done.output)
            return done.stdout

        return wait_for(first_line, check, 60)

    works = "keys are served and writes work; the cluster can take"
    expect(
        10, f"WARNING: there is no recovery key. Even so, {works} 1 node failure", "no-recovery-key", "no-backup"
    )
    assert (
        status().exit_code
        == status("--check", "--ignore", "no-recovery-key", "--ignore", "no-backup").exit_code
        == 0
    )
    assert status("--check", "--ignore", "no-quorum").exit_code == 2
    (site.folder / "shares").mkdir()
    site.shell.run("qkms recovery init --shares 3 --threshold 2 --out-dir shares")
    site.shell.run("qkms backup save keys.backup")
    expect(0, f"OK: {works} 1 node failure")
    assert list(json.loads(status("--json").stdout)) == ["node-1", "node-2", "node-3"]
    assert json.loads(status("--json", "--verdict").stdout)["node_failures"] == 1

    pinned = operator.with_name("pinned.toml")
    pinned.write_text("pin_endpoints = true\n" + re.sub(r'(?m)^"?node-[23].*\n', "", operator.read_text()))
    assert "connected to its peers" in expect(0, f"OK: {works} 1 node failure", profile=pinned)

    os.kill(site.shell.servers["example/node-3"].pid, signal.SIGSTOP)
    expect(
        10, f"WARNING: a member is down or cut off. Even so, {works} 0 node failures", "node-down", profile=pinned
    )
    site.kill("node-3")
    site.kill("node-2")
    expect(4, "CRITICAL: writes have stopped", "no-quorum", "node-down", "node-down")

    site.kill("node-1")
    site.shell.run("qkms-node continue-alone --config example/node-1/node.toml --yes")
    (rehearsal := site.folder / "example/node-1/data/raft/rehearsal").touch()
    for node in ("node-1", "node-2"):
        site.start(node)
    expect(1, "CRITICAL: the nodes have two histories", "two-histories", "second-cluster", "no-backup")
    rehearsal.unlink()
    shown = expect(
        10,
        f"WARNING: an old node has stopped, because a recovery has replaced its cluster. "
        f"Even so, {works} 0 node failures",
        "superseded",
        "second-cluster",
        "no-backup",
    )
    assert "history: a node continued alone at " in shown
