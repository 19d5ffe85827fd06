"""Follows docs/qkd/alarms.md through a tap, with KMEs that speak the plain standard and have a separate gauge."""

import sys
import tomllib
from contextlib import closing
from pathlib import Path

import pytest

from qkms_dev.cluster.config import overlay_file
from runbooks.walkthrough import Shell, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "qkd/alarms.md"
SETTINGS = {"kme": {"keys": {"extensions": "none"}}, "node": {"qkd": {"poll_ms": 300, "prefetch": {}}}}


def attach_gauge(world, node, peer):
    """Restarts a node with the section that the simulator's page shows."""
    path = world.cluster.layout.config(node)
    config = tomllib.loads(path.read_text())
    [block] = read_blocks("qkd/simulator.md", "The plain standard")
    [section] = tomllib.loads(block.replace("node-2", peer))["qkd"]["telemetry"]
    section["url"] = section["url"].replace("https://127.0.0.1:9301", config["qkd"]["kme_url"])
    section |= {name: config["tls"][name] for name in ("certificate", "private_key")}
    world.cluster.nodes[node].terminate()
    overlay_file(path, {node: {"qkd": {"telemetry": [section]}}}, node)
    world.cluster.start_members([node])


def test_the_owner_sees_a_tap_and_gets_back_to_a_low_qber(make_world, tmp_path):
    with (
        make_world(nodes=2, overrides=SETTINGS) as world,
        closing(Shell(tmp_path, Path(sys.executable).parent)) as shell,
    ):
        world.observer.wait_root(1)
        shell.run(f"export QKMS_PROFILE={world.cluster.layout.profile}")
        shell.wait_until("qkms status", r"^hint \[no-qber\]")
        attach_gauge(world, "node-1", "node-2")
        attach_gauge(world, "node-2", "node-1")
        shell.wait_until("qkms links", r"UP +3\.31% +3\.31%", 2)

        world.cluster.kme_admin.set_faults("kme-1", "kme-2", intercept_resend=0.15)
        shell.wait_until("qkms links", r"DOWN +6\.81%", 2)
        shell.wait_until("qkms status", r"^ALARM: somebody")
        shell.run(*read_blocks(PAGE, "During a tap"))
        world.cluster.kme_admin.heal("kme-1", "kme-2")
        shell.wait_until("qkms links", r"UP +3\.31%", 2)
        world.new_root_epoch()
        shell.wait_until("qkms root show", r"ACTIVE .* 6\.81%")

        history, reset, rotate = read_blocks(PAGE, "After a tap")
        shell.run(history)
        shell.run(reset)
        shell.wait_until("qkms links", r"UP +3\.31% +3\.31%", 2)
        shell.run(rotate)
        shell.wait_until("qkms root show", r"ACTIVE .* 3\.31%")
        shell.require_shown(PAGE, "During a tap", "After a tap", "When the QBER is unknown")
