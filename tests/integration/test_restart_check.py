"""A failed QBER gauge keeps a restarted node out, and even nodes of the last release say so beforehand."""

import threading
from contextlib import closing
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

from deployments.installed_programs import BIN
from qkms_client.cli.printing.failure import REFUSED
from real_clusters import released
from runbooks.walkthrough import Shell, read_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "operate/upgrade.md"
HEADING = "Check before a restart"


@pytest.fixture
def gauge(tmp_path):
    """Yields the file that a gauge serves, and its URL."""
    reading = tmp_path / "gauge/reading.json"
    reading.parent.mkdir()
    reading.write_text('{"qber": 0.03}')
    handler = partial(SimpleHTTPRequestHandler, directory=reading.parent)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield reading, f"http://127.0.0.1:{server.server_port}/{reading.name}"
        server.shutdown()


def test_no_node_is_upgraded_while_a_gauge_has_failed(make_world, gauge, tmp_path):
    reading, url = gauge
    python = released.install(released.LAST)
    settings = {
        "node": {"qkd": {"poll_ms": 300}, "raft": {"link_keys": "require_qkd"}},
        "node-1": {"qkd": {"telemetry": [{"url": url, "qber": "/qber"}]}},
    }
    upgraded = {}

    def run_last_release(cluster):
        for node, process in cluster.nodes.items():
            upgraded[node] = process.command
            process.command = released.command_of(python, process)

    with (
        make_world(overrides=settings, prepared=run_last_release) as world,
        closing(Shell(tmp_path, BIN)) as shell,
    ):
        world.observer.wait_root(1)
        shell.run(f"export QKMS_PROFILE={world.cluster.layout.profile}")
        [ask] = read_blocks(PAGE, HEADING)
        shell.wait_until_shown(ask, PAGE, HEADING)

        content = reading.read_text()
        reading.unlink()
        shell.wait_until("qkms status | grep -c qber-unknown", "^[1-9]")
        for node in ("node-1", "node-2"):
            refusal = shell.run(ask.replace("node-1", node), status=REFUSED)
            assert "node-1 may get no QKD key for node-2" in refusal
            assert "QBER" in refusal

        shell.run(f"{ask.strip()} --ignore-links")
        world.cluster.nodes["node-1"].terminate()
        world.cluster.nodes["node-1"].command = upgraded["node-1"]
        world.cluster.nodes["node-1"].start()
        shell.wait_until("qkms status | grep -c 'First repair the QKD link'", "^[1-9]")
        assert "Restore the network" not in shell.run("qkms status")
        assert "cannot spare node-2" in shell.run(ask.replace("node-1", "node-2"), status=REFUSED)

        reading.write_text(content)
        shell.wait_until(ask.replace("node-1", "node-2"), "node-2 can be restarted")
