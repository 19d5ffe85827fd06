"""A cluster that grew from one node is bootstrapped once, whatever its nodes lose."""

import os
import shutil
import signal
import subprocess
import sys
from dataclasses import replace

import pytest
from click.testing import CliRunner

from basics.eventually import until
from qkms_client import Client, load_profile
from qkms_client.cli.main import main
from qkms_dev.cluster.config import overlay_file
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.node import load
from qkms_node.config.sections import Member
from qkms_node.service.cluster.bootstrap_mark import list_marks
from qkms_node.service.cluster.member_file import load_members, member_file, save_members
from real_clusters.init_ports import first_port
from runbooks.typed_site import TypedSite

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

RAFT = {"election_timeout_min_ms": 1_000, "election_timeout_max_ms": 2_000, "leader_fallback_ms": 3_000}
FAILING_NODE = """
import asyncio
from qkms_node.__main__ import main
from qkms_node.assembly.node import Node

Node.wait_failed = lambda _: asyncio.sleep(0, "the reason")
main()
"""


def config_path(site, node):
    return site.folder / site.nodes[node].command[-1]


def client_of(site, node):
    address = load(config_path(site, node)).me.rpc_address
    return Client(replace(load_profile(site.profile), pin_endpoints=True, endpoints={node: address}))


def empty(site, node):
    site.nodes[node].kill()
    shutil.rmtree(load(config_path(site, node)).node.data_dir)


def wait_logged(site, node, text):
    until(lambda: text in site.nodes[node].tail(1_000), f"{node} to log {text}")


def assert_serves(site, node, ciphertext):
    with client_of(site, node) as client:
        assert client.decrypt("payments", ciphertext).plaintext == b"secret"


@pytest.fixture
def alone(tmp_path):
    site = TypedSite(tmp_path)
    site.typed(f"qkms-node init --cluster example --node node-1=127.0.0.1:{first_port()}")
    config = tmp_path / "example/node-1/node.toml"
    overlay_file(config, {"node": {"raft": RAFT}}, "node")
    site.profile.write_text(f"timeout_s = {patient(40.0)}\n{site.profile.read_text()}")
    try:
        site.serve("node-1", config)
        site.typed("qkms keys create payments")
        yield site
    finally:
        for process in site.nodes.values():
            process.kill()


@pytest.fixture
def grown(alone):
    """The site with three voters, and a ciphertext."""
    for node in ("node-2", "node-3"):
        alone.join(node, alone.folder / node)
        with alone.profile.open("a") as profile:
            profile.write(f'{node} = "{load(config_path(alone, node)).me.rpc_address}"\n')
    until(lambda: len(load_members(load(config_path(alone, "node-1")))) == 2, "the member file")
    with client_of(alone, "node-1") as client:
        return alone, client.encrypt("payments", b"secret")


def test_status_shows_what_an_emptied_node_waits_for(alone):
    empty(alone, "node-1")
    raft, rpc = (f"127.0.0.1:{port}" for port in free_ports(2))
    absent = Member(id="node-2", raft_address=raft, rpc_address=rpc, sae_id="node-2")
    save_members(load(config_path(alone, "node-1")), (absent,))
    alone.nodes["node-1"].start()
    wait_logged(alone, "node-1", "waits to rejoin node-2")
    assert "waits to rejoin" in alone.typed("qkms status --timeout 5")


def test_only_node_does_not_start_on_an_empty_mount_point(alone):
    config = load(config_path(alone, "node-1"))
    node = alone.nodes["node-1"]
    until(lambda: list_marks(config), "the mark")
    node.kill()
    disk = config.node.data_dir.rename(alone.folder / "disk")
    config.node.data_dir.mkdir()
    node.start()
    assert node.wait_end() == 1
    assert "node-1 has run before" in node.tail()
    disk.rename(config.node.data_dir)  # fails unless the mount point is still empty
    node.start()
    assert "payments" in alone.typed("qkms keys list")


def test_failed_node_logs_the_reason_and_exits_with_1(alone):
    alone.nodes["node-1"].kill()
    command = [sys.executable, "-c", FAILING_NODE, "serve", "--config", config_path(alone, "node-1")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=patient(60))
    assert done.returncode == 1
    assert '"reason": "the reason", "event": "node.failed"' in done.stderr


def test_backup_is_restored_into_the_emptied_cluster(grown):
    site, ciphertext = grown
    (site.folder / "passphrase").write_text("correct horse battery staple\n")
    (site.folder / "passphrase").chmod(0o600)
    site.typed("qkms backup save keys.backup --passphrase-file passphrase")
    for node in site.nodes:
        empty(site, node)
        overlay_file(config_path(site, node), {"node": {"cluster": {"await_restore": True}}}, "node")
    for process in site.nodes.values():
        process.start()
    # The nodes that had joined are no members of the new cluster, and may be the first to respond.
    site.typed("qkms backup restore keys.backup --passphrase-file passphrase --node node-1")
    assert_serves(site, "node-1", ciphertext)


def test_sighup_reports_what_needs_a_restart(alone):
    path = config_path(alone, "node-1")
    overlay_file(path, {"node": {"rpc": {"drain_ms": 1_234}}}, "node")
    os.kill(alone.nodes["node-1"].pid, signal.SIGHUP)
    wait_logged(alone, "node-1", '"fields": ["rpc.drain_ms"], "event": "node.restart_needed"')
    wait_logged(alone, "node-1", "node.reloaded")

    load(path).tls.certificate.write_text("no certificate")
    os.kill(alone.nodes["node-1"].pid, signal.SIGHUP)
    wait_logged(alone, "node-1", "node.reload_failed")
    assert "payments" in alone.typed("qkms keys list")


def test_status_fails_for_separate_clusters(grown):
    site, _ = grown
    empty(site, "node-1")
    member_file(load(config_path(site, "node-1"))).unlink()
    list_marks(load(config_path(site, "node-1")))[0].unlink()
    overlay_file(config_path(site, "node-1"), {"node": {"raft": {"listen": f"127.0.0.1:{first_port()}"}}}, "node")
    site.nodes["node-1"].start()

    def reported():
        done = CliRunner().invoke(main, ["--profile", str(site.profile), "status"])
        return done.exit_code == 1 and "separate clusters, led by node-1 and" in done.stderr

    until(reported, "status to report two clusters")
