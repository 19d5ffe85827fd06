"""Three real nodes with different seals: restarts, recovery, backup and sealing through the command lines.

node-1 uses a passphrase, node-2 a PKCS #11 token, and node-3 keeps nothing on disk.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from basics.refusal import wait_refused
from hsms import softhsm
from qkms_chaos.canary import search_tree
from qkms_client import errors as e
from qkms_client.cli.main import main
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from real_clusters.make_world import MakeWorld

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PASSPHRASE = b"the passphrase of node-1"


@pytest.fixture(scope="module")
def sealed_apart(make_world: MakeWorld, tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    """A cluster with the three seal modes that need a person, a token or a peer at a restart."""
    module = softhsm.module()
    if module is None:
        pytest.skip("SoftHSM2 is not installed: run `make test-tools` as root")
    folder = tmp_path_factory.mktemp("hsm")
    pin = folder / "pin"
    pin.write_bytes(softhsm.PIN)
    pin.chmod(0o600)
    seals: dict[str, dict[str, object]] = {
        "node-1": {"mode": "passphrase", "argon2_memory_kib": 8192, "argon2_passes": 1},
        "node-2": {"mode": "pkcs11", "module": str(module), "token_label": "qkms", "secret_file": str(pin)},
        "node-3": {"mode": "peers"},
    }
    overrides = {node: {"seal": {"key_file": None, **seal}} for node, seal in seals.items()}
    # `qkms backup save` asks once, and needs a barrier: it must outlast an election.
    overrides["node"] = {"raft": {"barrier_timeout_ms": 5_000}}
    with pytest.MonkeyPatch.context() as patch:
        for name, value in softhsm.make_token(folder / "token", "qkms").items():
            patch.setenv(name, value)
        with make_world(overrides=overrides) as world:
            yield world


def run(world: World, *command: str, data: bytes = b"") -> str:
    """Runs an operator's command and returns its standard output."""
    environment = {"QKMS_PROFILE": str(world.cluster.layout.profile)}
    words = ["--timeout", str(patient(15.0)), *command]
    done = CliRunner().invoke(main, words, input=data, env=environment)
    assert done.exit_code == 0, done.output
    return done.stdout


def unseal_node_1(world: World) -> None:
    """Runs `qkms-node unseal` at the node, with the passphrase on standard input."""
    config = str(world.cluster.layout.config("node-1"))
    command = [sys.executable, "-m", "qkms_node", "unseal", "--config", config]
    done = subprocess.run(command, input=PASSPHRASE + b"\n", capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()


def kill_nodes(world: World) -> None:
    for process in world.cluster.nodes.values():
        process.kill()


def every_root_open(world: World) -> None:
    """Waits until every node has opened the active root."""

    def check() -> None:
        for node in world.nodes:
            status = world.observer.status(node)
            if status is None or status.root is None or status.root.epoch not in status.open_epochs:
                raise NotYet(f"{node}: {'no answer' if status is None else status.seeding}")

    wait_for("every node to hold the root", check, 30.0)


def test_seals_restarts_recovery_and_backup(sealed_apart: World, tmp_path: Path) -> None:
    world = sealed_apart
    cluster = sealed_apart.cluster
    operator = sealed_apart.operator
    unseal_node_1(world)
    every_root_open(world)
    root = operator.status().root
    assert root is not None
    world.payments.create_key("payments")
    sealed = world.payments.encrypt("payments", b"data").ciphertext

    # Recovery shares, and a backup that their holders can open.
    run(world, "recovery", "init", "--shares", "3", "--threshold", "2", "--out-dir", str(tmp_path))
    shares = sorted(tmp_path.glob("recovery-*.txt"))
    assert [path.stat().st_mode & 0o777 for path in shares] == [0o600] * 3
    share_options = [word for path in shares[1:] for word in ("--share-file", str(path))]
    wait_for("the epoch to be sealed to the shares", lambda: recoverable(world), 30.0)
    assert f"root epochs {root.epoch}" in run(world, "recovery", "verify", *share_options)
    backup = tmp_path / "backup"
    run(world, "backup", "save", str(backup))
    assert "intact; 1 key " in run(world, "backup", "verify", str(backup), *share_options)

    # One node restarts alone and gets the root from a peer.
    cluster.nodes["node-3"].kill()
    cluster.start_members(["node-3"])
    every_root_open(world)

    # All nodes restart: the token opens node-2, the passphrase node-1, and node-3 gets the root from them.
    kill_nodes(world)
    cluster.start_members(cluster.nodes)
    status = operator.status("node-1").seal
    assert status is not None
    assert (status.sealed, status.needs_secret, status.stored) == (True, True, True)
    run(world, "unseal", "--node", "node-1", "--secret-file", "-", data=PASSPHRASE)
    every_root_open(world)
    assert world.payments.decrypt("payments", sealed).plaintext == b"data"

    # All stores are lost at once; only the ledger and the shares remain.
    kill_nodes(world)
    for node in world.nodes:
        (cluster.layout.home(node) / "data" / "roots.sealed").unlink(missing_ok=True)
    cluster.start_members(cluster.nodes)
    unseal_node_1(world)
    wait_refused(e.RootNotReady, lambda: world.payments.decrypt("payments", sealed, timeout=patient(1.0)))
    opened = run(world, "recovery", "open", "--node", "node-1", *share_options)
    assert opened == f"node-1 holds root epochs {root.epoch}\n"
    every_root_open(world)
    assert world.payments.decrypt("payments", sealed).plaintext == b"data"

    # All nodes are sealed: they serve no key and report it in their status.
    run(world, "seal", "--all", "--even-if-last")
    wait_refused(e.Sealed, lambda: world.payments.decrypt("payments", sealed, timeout=patient(1.0)))
    rows = json.loads(run(world, "status", "--json"))
    assert all(row["seal"]["sealed"] for row in rows.values())

    texts = {p.name: p.read_text().splitlines()[1].encode() for p in shares}
    assert search_tree(cluster.layout.folder, {"passphrase": PASSPHRASE, "pin": softhsm.PIN} | texts) == []


def recoverable(world: World) -> None:
    """Every node must know it, because the commands that follow may ask any of them."""
    uses = {node: status.epoch_uses for node, status in world.observer.statuses().items()}
    if len(uses) < len(world.nodes) or not all(use.recoverable for own in uses.values() for use in own):
        raise NotYet(f"in use: {uses}")
