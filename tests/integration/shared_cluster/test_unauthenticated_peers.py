"""Callers without a valid certificate of the cluster's CA receive not a single byte from any of its listeners."""

import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest
from msgspec.structs import asdict

from basics.refusal import refusal_of
from qkms.pki.development import DevelopmentPki, Identity, Material
from qkms.v1 import cluster_pb2
from qkms.v1.cluster_pb2_grpc import ClusterServiceStub
from qkms_client import Client, Profile
from qkms_client.errors import QkmsError, Unavailable
from qkms_dev.cluster.topology import CLUSTER_ID
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from qkms_node.consensus.model.messages import Hello
from qkms_node.consensus.net.frames import frame
from qkms_node.consensus.net.identity import PROTOCOLS

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TIMEOUT_S = patient(5.0)


@dataclass(frozen=True)
class Caller:
    """The CA that a caller trusts, and the certificate it presents, if any."""

    ca: Path
    shown: Material | None


@pytest.fixture(scope="module")
def callers(lasting: World, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Caller]:
    ours = lasting.cluster.authority
    folder = tmp_path_factory.mktemp("strangers")
    who = Identity("node", "node-1")
    # A second CA object on a copy of the cluster's CA, so that the cluster's files stay unchanged.
    twin_folder = folder / "twin"
    twin_folder.mkdir()
    for name in ("ca.pem", "ca.key"):
        (twin_folder / name).write_bytes((lasting.cluster.layout.pki / name).read_bytes())
    twin = DevelopmentPki(twin_folder)
    now = datetime.now(UTC)
    expired = twin.issue(who, not_before=now - timedelta(days=2), not_after=now - timedelta(days=1))
    early = twin.issue(
        Identity("node", "node-2"),
        not_before=now + timedelta(days=1),
        not_after=now + timedelta(days=2),
    )
    ca = ours.certificate_path
    return {
        "without a certificate": Caller(ca, None),
        "with one of another CA": Caller(ca, DevelopmentPki(folder / "other").issue(who)),
        "with one of a CA of the same name": Caller(
            ca, DevelopmentPki(folder / "namesake", name="qkms development CA").issue(who)
        ),
        "with an expired one": Caller(ca, expired),
        "with one not yet valid": Caller(ca, early),
    }


STRANGERS = (
    "without a certificate",
    "with one of another CA",
    "with one of a CA of the same name",
    "with an expired one",
    "with one not yet valid",
)
LISTENERS = ("rpc", "raft", "northbound", "northbound_skip", "etsi014", "link")


def port_of(world: World, listener: str) -> int:
    layout = world.cluster.layout
    return (asdict(layout.node_ports["node-1"]) | asdict(layout.kme_ports["kme-1"]))[listener]


def bytes_given(port: int, caller: Caller) -> bytes:
    """The bytes a listener sends after a TLS handshake and a request: HTTP/2 settings or an HTTP/1.1 answer."""
    context = ssl.create_default_context(cafile=str(caller.ca))
    if caller.shown is not None:
        context.load_cert_chain(caller.shown.certificate, caller.shown.private_key)
    context.set_alpn_protocols(["h2", "http/1.1"])
    try:
        with (
            socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname="localhost") as connection,
        ):
            connection.sendall(b"GET /api/v1/keys/node-2/status HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return connection.recv(65536)
    except ssl.SSLError, ConnectionError:
        return b""


@pytest.mark.parametrize("listener", LISTENERS)
@pytest.mark.parametrize("stranger", STRANGERS)
def test_a_stranger_receives_no_byte(
    healthy: World, callers: dict[str, Caller], listener: str, stranger: str
) -> None:
    assert bytes_given(port_of(healthy, listener), callers[stranger]) == b""


@pytest.mark.parametrize("listener", ["rpc", "northbound", "northbound_skip", "etsi014"])
def test_a_member_receives_an_answer(healthy: World, listener: str) -> None:
    member = healthy.cluster.authority.issue(Identity("node", "node-1"))
    assert bytes_given(port_of(healthy, listener), Caller(member.ca, member)) != b""


@pytest.mark.parametrize("stranger", STRANGERS)
def test_a_strangers_call_fails_without_an_answer(
    healthy: World, callers: dict[str, Caller], stranger: str
) -> None:
    caller = callers[stranger]
    credentials = grpc.ssl_channel_credentials(
        caller.ca.read_bytes(),
        *((caller.shown.private_key.read_bytes(), caller.shown.certificate.read_bytes()) if caller.shown else ()),
    )
    with grpc.secure_channel(healthy.cluster.network.rpc("node-1"), credentials) as channel:
        stub = ClusterServiceStub(channel)
        error = refusal_of(lambda: stub.GetStatus(cluster_pb2.GetStatusRequest(), timeout=TIMEOUT_S))
    assert isinstance(error, Unavailable)


OTHERS_OF_THE_CA = (
    Identity("service", "payments"),
    Identity("operator", "admin"),
    Identity("kme", "kme-1"),
    # The id of another member than the one in the greeting.
    Identity("node", "node-3"),
    Identity("node", "node-9"),
)


def test_a_raft_listener_answers_only_the_member_itself(healthy: World) -> None:
    """A certificate of the right CA is not enough: the greeting names node-2, so it must belong to node-2.

    The real node-2 is stopped meanwhile, because a route that is in use is refused to every caller.
    """

    def require_answer() -> None:
        if not raft_answer(healthy, healthy.cluster.authority.issue(Identity("node", "node-2"))):
            raise NotYet("the route of node-2 is still in use")

    healthy.cluster.nodes["node-2"].pause()
    try:
        wait_for("an answer to the member", require_answer, 10)
        for who in OTHERS_OF_THE_CA:
            assert raft_answer(healthy, healthy.cluster.authority.issue(who)) == b"", who
    finally:
        healthy.cluster.nodes["node-2"].resume()


def raft_answer(world: World, member: Material) -> bytes:
    """The answer of node-1 to a greeting from node-2, sent with `member`'s certificate."""
    context = ssl.create_default_context(cafile=str(member.ca))
    context.load_cert_chain(member.certificate, member.private_key)
    context.set_alpn_protocols(PROTOCOLS)
    with (
        socket.create_connection(("127.0.0.1", port_of(world, "raft")), timeout=TIMEOUT_S) as plain,
        context.wrap_socket(plain, server_hostname="localhost") as connection,
    ):
        connection.sendall(frame(Hello(CLUSTER_ID, "node-2", "node-1")))
        try:
            return connection.recv(65536)
        except ssl.SSLError, ConnectionError:
            return b""


def test_the_sdk_advises_to_check_the_certificate(healthy: World, callers: dict[str, Caller]) -> None:
    shown = callers["with an expired one"].shown
    assert shown is not None
    profile = Profile(
        endpoints={"node-1": healthy.cluster.network.rpc("node-1")},
        pin_endpoints=True,
        ca=shown.ca,
        certificate=shown.certificate,
        private_key=shown.private_key,
        timeout_s=patient(2.0),
    )
    with Client(profile) as client, pytest.raises(QkmsError) as caught:
        client.status()
    assert "certificate" in caught.value.advice
    assert "it expired on" in caught.value.message


def test_the_cluster_still_works_afterwards(healthy: World, new_key_id: Callable[[], str]) -> None:
    key = new_key_id()
    healthy.payments.create_key(key)
    assert healthy.payments.decrypt(key, healthy.payments.encrypt(key, b"x")).plaintext == b"x"
