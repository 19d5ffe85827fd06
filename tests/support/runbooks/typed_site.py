"""A cluster from `qkms-node init` on free ports of this host, and an operator who types commands at it."""

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from deployments.installed_programs import BIN, find_command
from qkms_client import Client
from qkms_client.errors import QkmsError
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters.init_ports import first_port

NODES = ("node-1", "node-2", "node-3")


@dataclass
class TypedSite:
    """A cluster created by `qkms-node init`, with one folder for each machine."""

    folder: Path
    nodes: dict[str, Process] = field(default_factory=dict)

    @property
    def profile(self) -> Path:
        return self.folder / "example" / "operator" / "profile.toml"

    def typed(self, line: str, text: str = "", folder: Path | None = None) -> str:
        """Types a command line, and `text` at its prompt; returns what it prints."""
        words = shlex.split(line)
        done = subprocess.run(
            [find_command(words[0]), *words[1:]],
            input=text,
            capture_output=True,
            text=True,
            timeout=patient(90),
            cwd=folder or self.folder,
            env=os.environ | {"QKMS_PROFILE": str(self.profile)},
        )
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def serve(self, node: str, config: Path) -> None:
        """Runs a node until the end of the test, as its service manager would."""
        command = [str(BIN / "qkms-node"), "serve", "--config", str(config)]
        self.nodes[node] = Process(node, command, self.folder / f"{node}.log")
        self.nodes[node].start()

    def join(self, node: str, machine: Path) -> None:
        """Adds a member at new ports of this host, and types what that prints on its new `machine`."""
        raft, rpc = free_ports(2)
        added = "HOST:PORT"
        while "HOST:PORT" in added:  # no node reported its enrolment address within three seconds
            added = self.typed(
                f"qkms cluster add {node} --raft-address 127.0.0.1:{raft} --rpc-address 127.0.0.1:{rpc}"
            )
        shown = re.search(r"^ +(qkms-node join .*?)\nThe token: (\S+)", added, re.DOTALL | re.MULTILINE)
        assert shown is not None, added
        machine.mkdir(exist_ok=True)
        ready = self.typed(shown[1].replace("\\\n", " "), f"{shown[2]}\n", machine)
        config = re.search(r"qkms-node serve --config (\S+)", ready)
        assert config is not None, ready
        self.serve(node, machine / config[1])

        def require_root() -> None:
            members = self.typed("qkms cluster members")
            if re.search(rf"^{node} +learner +learner +yes +\S+ +\d+ +yes ", members, re.MULTILINE) is None:
                raise NotYet(members)

        wait_for(f"{node} to hold the root", require_root, 60)
        self.typed(f"qkms cluster promote {node} --timeout {patient(60):g}")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[TypedSite]:
    site = TypedSite(tmp_path)
    members = " ".join(f"--node {node}=127.0.0.1:{first_port()}" for node in NODES)
    site.typed(f"qkms-node init --cluster example {members}")
    site.profile.write_text(f"timeout_s = {patient(15.0)}\n{site.profile.read_text()}")
    try:
        for node in NODES:
            site.serve(node, tmp_path / "example" / node / "node.toml")
        with Client.from_profile(site.profile) as client:

            def create_first_key() -> None:
                try:
                    client.create_key("payments")
                except QkmsError as error:
                    raise NotYet(str(error)) from None

            wait_for("the first key", create_first_key, 60)
        yield site
    finally:
        for process in site.nodes.values():
            process.kill()
