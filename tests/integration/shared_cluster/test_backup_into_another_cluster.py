"""A backup made under load on one cluster of real nodes is restored on another, and opens its ciphertexts."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from threading import Event

import pytest
from click.testing import CliRunner, Result

from qkms_chaos.canary import search_tree
from qkms_client import Algorithm, Client, QkmsError, load_profile
from qkms_client.cli.main import main
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from real_clusters.make_world import MakeWorld

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PASSPHRASE = "the passphrase of this backup"
LABELS = {f"label-{number}": "x" * 60 for number in range(60)}


def run(world: World, *command: str) -> Result:
    """Runs an operator's command with the backup's passphrase on standard input."""
    environment = {"QKMS_PROFILE": str(world.cluster.layout.profile)}
    options = ["--passphrase-file", "-", "--timeout", str(patient(15.0))]
    return CliRunner().invoke(main, [*command, *options], input=PASSPHRASE, env=environment)


def opened_everywhere(world: World, key: str, sealed: bytes) -> None:
    """Waits until every node decrypts the ciphertext by itself."""
    profile = load_profile(world.cluster.layout.service_profile("payments"))

    def check() -> None:
        for node, address in profile.endpoints.items():
            with Client(
                replace(profile, pin_endpoints=True, endpoints={node: address}, timeout_s=patient(2.0))
            ) as client:
                try:
                    assert client.decrypt(key, sealed).plaintext == b"kept"
                except QkmsError as error:
                    raise NotYet(f"{node}: {error}") from error

    wait_for(f"every node to open a ciphertext of keys/{key}", check, 30.0)


def rotating(client: Client, key: str, stop: Event) -> int:
    """Rotates and uses the key until told to stop; returns the number of rotations."""
    number = 0
    while not stop.is_set():
        client.rotate_key(key, timeout=patient(15.0))
        client.encrypt(key, b"more", timeout=patient(15.0))
        number += 1
    return number


def test_a_backup_made_under_load_is_restored_on_another_cluster(
    healthy: World, make_world: MakeWorld, tmp_path: Path, new_key_id: Callable[[], str]
) -> None:
    key = new_key_id()
    signer = new_key_id()
    file = str(tmp_path / "backup")
    client = healthy.payments
    client.create_key(key)
    sealed = [client.encrypt(key, b"kept").ciphertext]
    client.rotate_key(key)
    sealed.append(client.encrypt(key, b"kept").ciphertext)
    client.create_key(signer, algorithm=Algorithm.ML_DSA_65)
    signature = client.sign(signer, b"message")
    # More data than one log entry can hold.
    for _ in range(60):
        client.create_key(new_key_id(), labels=LABELS)
    stop = Event()

    def rotated_again() -> None:
        if client.get_key(key).primary_version <= 2:
            raise NotYet("the load has not begun")

    with ThreadPoolExecutor(1) as pool:
        busy = pool.submit(rotating, client, key, stop)
        try:
            wait_for("the key to be rotated under load", rotated_again, 30)
            saved = run(healthy, "backup", "save", file)
        finally:
            stop.set()
        assert busy.result() > 0
    assert saved.exit_code == 0, saved.output
    verified = run(healthy, "backup", "verify", file)
    assert verified.exit_code == 0, verified.output
    refused = run(healthy, "backup", "restore", file)
    assert refused.exit_code != 0
    assert "CLUSTER_NOT_EMPTY" in refused.output

    with make_world(nodes=2) as other:
        other.observer.wait_root(1)
        restored = run(other, "backup", "restore", file)
        assert restored.exit_code == 0, restored.output
        for ciphertext in sealed:
            opened_everywhere(other, key, ciphertext)
        assert other.payments.verify(signer, b"message", signature).valid

        for node in other.nodes:
            other.cluster.nodes[node].kill()
        other.cluster.start_members(other.cluster.nodes)
        for ciphertext in sealed:
            opened_everywhere(other, key, ciphertext)
        later = other.payments.rotate_key(key)
        assert later.version.version > 2, "version numbers continue from those of the first cluster"
        again = run(other, "backup", "restore", file)
        assert again.exit_code != 0
        assert "CLUSTER_NOT_EMPTY" in again.output
        assert search_tree(other.cluster.layout.folder, {"passphrase": PASSPHRASE.encode()}) == []
