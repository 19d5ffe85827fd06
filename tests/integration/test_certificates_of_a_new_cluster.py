"""Certificates of a cluster that `qkms-node init` has founded, by the commands that an operator types."""

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path

import pytest

from deployments.installed_programs import BIN, run
from qkms.pki.authority import Authority
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters.init_ports import first_port
from sdk_programs.traffic import traffic

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

OPERATOR = Path("example/operator/profile.toml")


class Founded:
    """Three nodes in the folder `example`, and those that have joined since."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self.nodes: dict[str, Process] = {}
        self.addresses = {f"node-{n}": f"127.0.0.1:{first_port()}" for n in (1, 2, 3, 4)}
        founders = [f"--node={node}={self.addresses[node]}" for node in ("node-1", "node-2", "node-3")]
        self.typed("qkms-node", "init", "--cluster=example", *founders)
        OPERATOR.write_text(f"timeout_s = {patient(15.0)}\n{OPERATOR.read_text()}")
        for node in ("node-1", "node-2", "node-3"):
            self.start(node)

    def start(self, node: str) -> None:
        log = Path(f"{node}.log").absolute()
        command = [str(BIN / "qkms-node"), "serve", "--config", f"example/{node}/node.toml"]
        self.nodes[node] = process = Process(node, command, log)
        process.start()
        self._stack.callback(process.terminate)

    def typed(self, *command: str) -> str:
        done = run(*command, profile=OPERATOR.absolute())
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def repeat_until(self, what: str, command: str, seen: Callable[[str], bool]) -> None:
        """Types the command until its output shows the state."""

        def look() -> None:
            done = run(*command.split(), profile=OPERATOR.absolute())
            if done.returncode or not seen(done.stdout):
                raise NotYet(done.stdout + done.stderr)

        wait_for(what, look, 150)

    def invite(self, node: str) -> None:
        """Adds a member, and runs the command that this prints, as printed."""
        raft = self.addresses[node]
        rpc = f"127.0.0.1:{int(raft.rpartition(':')[2]) + 100}"
        said = "HOST:PORT"
        while "HOST:PORT" in said:  # no node has said within three seconds where new ones enrol
            said = self.typed("qkms", "cluster", "add", node, "--raft-address", raft, "--rpc-address", rpc)
        printed, _, token = said.partition("The token: ")
        command = printed.partition(":\n")[2]
        done = subprocess.run(
            ["bash", "-c", command],
            input=token,
            capture_output=True,
            text=True,
            timeout=patient(60),
            check=False,
            env=os.environ | {"PATH": f"{BIN}:{os.environ['PATH']}"},
            cwd="example",
        )
        assert done.returncode == 0, done.stderr


@pytest.fixture
def founded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Founded]:
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        cluster = Founded(stack)
        cluster.repeat_until("three voters", "qkms cluster members", lambda said: said.count(" yes ") >= 6)
        yield cluster


def replace(source: str, *targets: str) -> None:
    """Copies a file over others, each in one step, as the runbook says."""
    for target in targets:
        shutil.copyfile(source, f"{target}.new")
        Path(f"{target}.new").chmod(0o600)
        Path(f"{target}.new").rename(target)


def test_the_ca_is_replaced_while_clients_work(founded: Founded) -> None:
    founded.typed("qkms", "keys", "create", "payments")
    founded.typed("qkms", "cert", "ca", "example/ca-2", "--replaces", "example/ca/ca.pem")
    everywhere = [f"example/{owner}/ca.pem" for owner in ("node-1", "node-2", "node-3", "operator")]
    with traffic(OPERATOR, "payments") as failed:
        replace("example/ca-2/bundle.pem", *everywhere)
        founded.invite("node-4")
        assert Path("example/node-4/ca.pem").read_bytes() == Path("example/ca-2/bundle.pem").read_bytes()
        founded.start("node-4")
        for name in ("ca.key", "ca.passphrase"):
            replace(f"example/ca-2/{name}", f"example/node-1/{name}", f"example/node-2/{name}")

        def moved(said: str) -> bool:
            rows = [line for line in said.splitlines() if "/node/" in line]
            return len(rows) == 4 and all(row.endswith("example CA 2") for row in rows)

        founded.repeat_until("the nodes' new certificates", "qkms cert list", moved)
        founded.repeat_until("node-4 as a learner", "qkms cluster promote node-4", bool)
        founded.typed("qkms", "cert", "renew")
        replace("example/ca-2/ca.pem", *everywhere, "example/node-4/ca.pem")
        # Connections made before would hide that a node refuses another one.
        for node in ("node-1", "node-2"):
            founded.nodes[node].terminate()
            founded.start(node)
            founded.repeat_until(f"{node} again", "qkms cluster members", lambda said: said.count("voter") == 8)
            founded.repeat_until("all to be connected", "qkms cluster members", lambda said: " no " not in said)
    assert failed == []
    old = Path("example/ca/ca.pem").read_bytes()
    assert all(old not in Path(path).read_bytes() for path in everywhere)


def test_a_node_that_was_off_for_too_long_returns(founded: Founded) -> None:
    founded.nodes["node-3"].terminate()
    home = Path("example/node-3")
    # The file names of node.toml, not those of a new node.
    home.joinpath("node.pem").rename(home / "mine.pem")
    config = home / "node.toml"
    config.write_text(config.read_text().replace("node.pem", "mine.pem"))
    expired = Authority.open(Path("example/ca")).renew((home / "mine.pem").read_bytes(), timedelta(seconds=1))
    (home / "mine.pem").write_bytes(expired)

    def refused() -> None:
        done = run("qkms-node", "check", "--config", str(config))
        if "expired" not in done.stderr:
            raise NotYet(done.stderr)

    wait_for("the certificate to expire", refused, 20)
    founded.start("node-3")
    founded.repeat_until(
        "its certificate to be named", "qkms status", lambda said: "its certificate has expired" in said
    )
    founded.invite("node-3")
    founded.repeat_until("node-3 to return", "qkms cluster members", lambda said: said.count(" yes ") >= 6)
    founded.repeat_until("no complaint", "qkms status", lambda said: "expired" not in said)
    assert not home.joinpath("node.pem").exists()
