"""Certificates are replaced while clients connect. The listener has its own process, as gRPC could crash it."""

import os
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from qkms.pki.development import DevelopmentPki, Identity, Material
from qkms_node.frontends.grpc.credentials import ReloadingCredentials

pytestmark = pytest.mark.slow

NODE = Identity("node", "node-1")
CLIENTS = 16
HANDSHAKES = 2 * CLIENTS  # each one is slow, because it finds changed files
LISTENER = """
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
import grpc
from qkms.pki.development import Material
from qkms_node.frontends.grpc.credentials import ReloadingCredentials

server = grpc.server(ThreadPoolExecutor(1))
certificates = ReloadingCredentials(Material(*map(Path, sys.argv[1:])))
print(server.add_secure_port("127.0.0.1:0", certificates.credentials()), flush=True)
server.start()
sys.stdin.read()
"""


class Listener:
    """A gRPC server in a process, and handshakes with it."""

    def __init__(self, material: Material, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        self.process = process
        self._port = int(process.stdout.readline())
        self._tls = ssl.create_default_context(cafile=str(material.ca))
        self._tls.set_alpn_protocols(["h2"])
        self._tls.load_cert_chain(material.certificate, material.private_key)

    def serial_number(self) -> int:
        """The serial number of the certificate on a new connection. Raises OSError if the connection fails."""
        with (
            socket.create_connection(
                ("127.0.0.1", self._port),
            ) as connection,
            self._tls.wrap_socket(connection, server_hostname="localhost") as secured,
        ):
            shown = secured.getpeercert(binary_form=True)
            assert shown is not None
            return x509.load_der_x509_certificate(shown).serial_number


@pytest.fixture
def authority(tmp_path: Path) -> DevelopmentPki:
    return DevelopmentPki(tmp_path / "pki")


@pytest.fixture
def material(authority: DevelopmentPki) -> Material:
    return authority.issue(NODE)


@pytest.fixture
def listener(material: Material) -> Iterator[Listener]:
    files = [str(path) for path in (material.ca, material.certificate, material.private_key)]
    with subprocess.Popen(
        [sys.executable, "-c", LISTENER, *files], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield Listener(material, process)


def in_force(material: Material) -> int:
    return x509.load_pem_x509_certificate(material.certificate.read_bytes()).serial_number


def renew(authority: DevelopmentPki) -> None:
    authority.issue(NODE, not_after=datetime.now(UTC) + timedelta(days=30))


@pytest.mark.cluster
def test_new_connections_use_renewed_certificates(
    authority: DevelopmentPki, material: Material, listener: Listener
) -> None:
    for _ in range(3):
        assert listener.serial_number() == listener.serial_number() == in_force(material)
        renew(authority)


def test_a_changed_certificate_is_reported_only_once(authority: DevelopmentPki, material: Material) -> None:
    """Every configuration returned makes gRPC replace the object that handshakes start from."""
    certificates = ReloadingCredentials(material)
    assert certificates.newer() is None
    renew(authority)
    assert certificates.newer() is not None
    assert certificates.newer() is None


@pytest.mark.cluster
def test_mismatched_files_leave_the_previous_certificate_in_use(
    authority: DevelopmentPki, material: Material, listener: Listener
) -> None:
    before = in_force(material)
    key = material.private_key.read_bytes()
    material.private_key.write_bytes(authority.issue(Identity("node", "node-2")).private_key.read_bytes())
    assert listener.serial_number() == before
    material.certificate.unlink()
    assert listener.serial_number() == before
    material.private_key.write_bytes(key)
    renew(authority)
    assert listener.serial_number() == in_force(material) != before


@pytest.mark.cluster
def test_renewals_during_handshakes_do_not_crash_the_process(material: Material, listener: Listener) -> None:
    """The files are touched continuously, so they have changed at every callback."""
    handshakes: list[int] = []
    failed: list[OSError] = []

    def connect() -> None:
        while len(handshakes) < HANDSHAKES and not failed:
            try:
                handshakes.append(listener.serial_number())
            except OSError as error:
                failed.append(error)

    clients = [threading.Thread(target=connect) for _ in range(CLIENTS)]
    for client in clients:
        client.start()
    while any(client.is_alive() for client in clients):
        os.utime(material.certificate)
        time.sleep(0.001)
    assert failed == []
    assert listener.process.poll() is None
