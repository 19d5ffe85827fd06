"""A cluster of the released commit is upgraded node by node while one of its clients uses it, without an error."""

import json
import subprocess
from pathlib import Path

import pytest
from tests.integration.conftest import MakeWorld

import released
from qkms_dev.cluster.config import overlay_file
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_node.ledger.members.cluster_version import SUPPORTED

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

LOAD = Path(__file__).parents[1] / "support/steady_load.py"


def test_a_cluster_is_upgraded_under_load(make_world: MakeWorld, tmp_path: Path) -> None:
    python = released.install(tmp_path)
    commands = {}

    def as_released(cluster: Cluster) -> None:
        for node, process in cluster.nodes.items():
            commands[node] = process.command
            process.command = released.command_of(python, process)

    # The configuration has only what the older release knows.
    known = {"integrations": None, "rpc": {"crypto_listen": None}}
    with make_world(prepared=as_released, overrides={"node": known}) as world:
        cluster, kms = world.cluster, world.payments
        world.observer.wait_root(1)
        profile = cluster.layout.service_profile("payments")
        overlay_file(profile, {"payments": {"timeout_s": patient(15.0)}}, "payments")
        load = subprocess.Popen([python, LOAD, profile], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        for node in world.nodes:
            cluster.nodes[node].terminate()
            cluster.nodes[node].command = commands[node]
            cluster.start_members([node])
            world.observer.wait_agreement()

        def raised() -> None:
            versions = {node: status.cluster_version for node, status in world.observer.statuses().items()}
            if set(versions.values()) != {SUPPORTED}:
                raise NotYet(str(versions))

        wait_for("the cluster version to rise", raised, 20)
        kms.create_key("bound", required_context=["tenant"])
        output, _ = load.communicate("", timeout=patient(30))
        outcome = json.loads(output)
        assert outcome["errors"] == []
        assert outcome["done"] > 20
        world.observer.wait_agreement()

        # The cluster has left the older release behind, and says so to a node that returns to it.
        returned, *_ = world.nodes
        process = cluster.nodes[returned]
        process.terminate()
        process.command = released.command_of(python, process)
        process.start()

        def stopped() -> None:
            if process.running:
                raise NotYet("it still runs")

        wait_for("the older node to stop", stopped, 30)
        assert "upgrade this node" in cluster.layout.log(returned).read_text()
