"""Nodes renew certificates that are about to expire; all listeners use the new ones, and no call fails."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from qkms.pki.development import Identity
from qkms_client import Client, load_profile
from qkms_client import errors as e
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from real_clusters.make_world import MakeWorld

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

# A third of the lifetime has passed after 3 s. By then the traffic has begun, and 6 s remain for the renewal.
LEFT_S = 9.0
NODES = ("node-1", "node-2")
PAYMENTS = Identity("service", "payments")


def short_lived(cluster: Cluster) -> None:
    """Gives every node, and the service payments, a certificate that expires soon."""
    now = datetime.now(UTC)
    end = now + timedelta(seconds=patient(LEFT_S))
    for identity in (*(Identity("node", node) for node in NODES), PAYMENTS):
        cluster.authority.issue(identity, not_before=now, not_after=end)


class Traffic:
    """Encrypts and decrypts continuously; with `fresh`, each time with a new client and so a new handshake."""

    def __init__(self, profile: Path, *, fresh: bool) -> None:
        self.served = 0
        self.failed: list[str] = []
        self._profile = replace(load_profile(profile), timeout_s=patient(15.0))
        self._client = Client(self._profile)
        self._fresh = fresh
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def once(self) -> None:
        try:
            sealed = self._client.encrypt("payments", b"attack at dawn").ciphertext
            assert self._client.decrypt("payments", sealed).plaintext == b"attack at dawn"
            self.served += 1
        except e.QkmsError as error:
            self.failed.append(str(error))
        if self._fresh:
            self._client.close()
            self._client = Client(self._profile)

    def _run(self) -> None:
        while not self._stopped.wait(0.2):
            self.once()
        self._client.close()

    @contextmanager
    def running(self) -> Iterator[None]:
        self._thread.start()
        try:
            yield
        finally:
            self._stopped.set()
            self._thread.join()


def test_traffic_continues_while_every_certificate_is_replaced(make_world: MakeWorld) -> None:
    overrides = {
        "node": {
            "root": {"policy": "pqc_only"},
            "qkd": None,
            # While one of the two nodes restarts, the other one serves alone.
            "limits": {"default_max_staleness_ms": 3_600_000},
        },
        "node-2": {"ca": None},  # it requests certificates from node-1
    }
    with make_world(nodes=2, overrides=overrides, without=("kme-1", "kme-2")) as world:
        cluster = world.cluster
        layout = world.cluster.layout
        world.observer.wait_root(1)
        world.operator.create_key("payments")
        short_lived(cluster)
        first = {node: certificate(cluster, node) for node in NODES}
        own = layout.service_profile("payments")
        lasting, fresh = Traffic(own, fresh=False), Traffic(own, fresh=True)
        lasting.once()
        # The owner of a service renews its certificate, and the running client loads the new files.
        cluster.authority.issue(PAYMENTS, not_before=datetime.now(UTC) - timedelta(hours=1))
        with lasting.running(), fresh.running():

            def outlived() -> None:
                """Waits until the first certificates have expired and been replaced."""
                if datetime.now(UTC) < max(leaf.not_valid_after_utc for leaf in first.values()):
                    raise NotYet("the first certificates have not expired")
                for node in NODES:
                    if certificate(cluster, node).serial_number == first[node].serial_number:
                        raise NotYet(f"{node} still has its first certificate")

            wait_for("every certificate to be replaced", outlived, 40)
            served = lasting.served, fresh.served
            # The first certificates have expired, so Raft can only reconnect with the new ones.
            cluster.nodes["node-2"].kill()
            cluster.start_members(["node-2"])
            world.observer.wait_leader()
            assert world.payments.rotate_key("payments").version.version == 2

            def more() -> None:
                if not (lasting.served > served[0] + 3 and fresh.served > served[1] + 3):
                    raise NotYet(f"{lasting.served}, {fresh.served}")

            wait_for("traffic under the new certificates", more, 20)
        assert (lasting.failed, fresh.failed) == ([], [])
        for node in NODES:
            status = world.observer.status(node)
            assert status is not None
            assert status.warnings == ()


def certificate(cluster: Cluster, node: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate((cluster.layout.pki / "node" / f"{node}.pem").read_bytes())
