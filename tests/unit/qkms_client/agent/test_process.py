"""Signals and exit codes of `qkms-agent`: a process at one end, an agent in this process at the other."""

import base64
import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from basics.eventually import until
from qkms_client.agent.agent import Agent
from qkms_client.agent.rotation import AgreedKey, Tunnel
from qkms_client.testing import MemoryServer
from qkms_dev.cluster.waits import patient
from sdk_rigs.agent_ends import JOINING, OFFERING, Memory

pytestmark = [pytest.mark.node, pytest.mark.slow]

PERIOD_S = 600.0


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer(timeout_s=patient(15)) as running:
        yield running


@contextmanager
def process(server: MemoryServer, folder: Path, tunnel: str, *options: str) -> Iterator[subprocess.Popen[str]]:
    """Starts `qkms-agent file` as the offering end; it writes to `key` in the folder."""
    at = server.profile("a")
    profile = folder / "profile.toml"
    nodes = "".join(f'{name} = "{address}"\n' for name, address in at.endpoints.items())
    files = f'ca = "{at.ca}"\ncertificate = "{at.certificate}"\nprivate_key = "{at.private_key}"\n'
    profile.write_text(f"{files}\n[endpoints]\n{nodes}")
    command = [sys.executable, "-m", "qkms_client.agent", "file", "--encoding", "raw", str(folder / "key")]
    common = ["--tunnel", tunnel, "--peer-agent", JOINING, "--period", str(PERIOD_S), "--attempt", "100"]
    running = subprocess.Popen(
        [*command, *common, "--profile", str(profile), "--json", *options], stdout=subprocess.PIPE, text=True
    )
    with running:
        yield running
        running.kill()


def test_an_agent_stopped_while_the_other_end_installs_the_key_installs_it_too(
    server: MemoryServer, tmp_path: Path
) -> None:
    with process(server, tmp_path, "stopped") as offering, server.client("b") as client:

        class Stopping(Memory):
            def install(self, key: AgreedKey) -> None:
                offering.terminate()
                super().install(key)

        target = Stopping()
        agent = Agent(client, Tunnel("stopped", JOINING, OFFERING), target, period_s=PERIOD_S)
        while not target.keys:
            agent.step()
        said, _ = offering.communicate()
        assert offering.returncode == 0
    assert (tmp_path / "key").read_bytes() == target.keys[-1].key
    events = [json.loads(line)["event"] for line in said.splitlines()]
    assert events[-1] == "installed"
    assert base64.b64encode(target.keys[-1].key).decode() not in said


def test_sighup_is_reported_and_does_not_stop_the_agent(server, tmp_path):
    with process(server, tmp_path, "hangup", "--attempt", "1s", "--period", "10m") as offering:
        events = (json.loads(line)["event"] for line in offering.stdout)
        assert "started" in events
        offering.send_signal(signal.SIGHUP)
        assert "sighup" in events
        offering.terminate()
        assert offering.wait() == 0


def test_an_agent_with_once_and_no_key_exits_with_its_own_code(server: MemoryServer, tmp_path: Path) -> None:
    with process(server, tmp_path, "alone", "--once", "--attempt", "1") as offering:
        assert offering.stdout is not None
        until(lambda: "has not joined yet" in offering.stdout.readline())
        offering.terminate()
        assert offering.wait() == 4
    assert not (tmp_path / "key").exists()
