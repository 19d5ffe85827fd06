"""A service, its forked child and the command line outlive the only node of their profile."""

import json
import subprocess
import sys

import pytest

from deployments.installed_programs import find_command
from qkms_client import Client
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import world_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

FORKING = """
import os, sys
from qkms_client import Client

kms = Client.from_profile(sys.argv[1])
kms.encrypt("data", b"")
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
print(kms.encrypt("data", b"").header.node_id, flush=True)
for _ in sys.stdin:
    print(kms.encrypt("data", b"", timeout=60).header.node_id, *kms._shared.router.endpoints, flush=True)
os._exit(0)
"""


def qkms(profile, *words):
    command = [find_command("qkms"), *words, "--profile", profile, "--json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=patient(60))
    assert (done.returncode, done.stderr) == (0, "")
    return json.loads(done.stdout)


def test_clients_outlive_the_node_of_their_profile(tmp_path):
    layout = open_layout(tmp_path / "cluster", nodes=1, spares=1)
    profile = layout.service_profile("payments")
    with Cluster(layout) as cluster:
        cluster.start()
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            world.payments.create_key("data")
        # Its own copy, so that the command line below learns nothing from it.
        own = profile.with_name("forking.toml")
        own.write_text(profile.read_text())
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with (
            subprocess.Popen([sys.executable, "-c", FORKING, own], **pipes) as child,
            Client.from_profile(own) as kms,
        ):

            def call_in_child():
                print(file=child.stdin, flush=True)
                return child.stdout.readline().split()

            assert child.stdout.readline() == "node-1\n"
            cluster.add_node("node-2")

            def require_learner():
                servers = {kms.encrypt("data", b"").header.node_id for _ in range(20)}
                if "node-2" not in call_in_child() or "node-2" not in kms._shared.router.endpoints:
                    raise NotYet(f"only {servers} serve")

            wait_for("the learner", require_learner, 60)
            qkms(profile, "keys", "get", "data")
            assert "calls of node-2" in qkms(layout.profile, "audit", "export", tmp_path / "export")
            qkms(layout.profile, "cluster", "promote", "node-2")
            cluster.remove_node("node-1")

            assert call_in_child()[0] == "node-2"
            assert {kms.encrypt("data", b"", timeout=patient(30)).header.node_id for _ in range(20)} == {"node-2"}
            assert qkms(profile, "keys", "get", "data")["name"] == "keys/data"
            assert [head["node_id"] for head in qkms(layout.profile, "audit", "head")] == ["node-2"]
        assert child.returncode == 0
