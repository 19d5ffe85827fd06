"""Enrolment over real TLS: issuing and renewing certificates, and all reasons for refusal."""

import asyncio
import hashlib
import socket
import ssl
import time
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import grpc
import grpc.aio
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from basics.eventually import eventually
from basics.grpc_errors import refusal
from one_node.enrolling_node import EnrollingCluster, asking
from one_node.enrolling_node import cluster as cluster
from qkms.pki.development import Identity
from qkms.v1 import cluster_pb2, cluster_pb2_grpc, enrol_pb2, enrol_pb2_grpc
from qkms_client import errors
from qkms_client.transport.identity import renewal
from qkms_dev.cluster.waits import patient
from qkms_node.assembly.signers import NodeSigners
from qkms_node.config.node import load
from qkms_node.config.sections import SiteLink
from qkms_node.errors import QkmsError
from qkms_node.frontends.grpc.server import ENROL_GRACE_S
from qkms_node.ledger.commands import DeclareTopology
from qkms_node.ledger.sites.records import DeclarationRecord, LinkRecord, RootPolicy
from qkms_node.ledger.sites.topology import has_sites
from qkms_node.pki.csr import hosts_of, make_csr
from qkms_node.service.ledger.proposer import make_request
from qkms_node.setup import join as joining
from qkms_node.setup.join import JoinOptions, review_config
from qkms_node.setup.join_input import JoinFailed, parse_token

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture(autouse=True)
def _patience() -> Iterator[None]:
    """Gives a busy node time to show its certificate."""
    with pytest.MonkeyPatch.context() as patch:  # one test undoes the patches of the usual fixture
        patch.setattr(joining, "CONNECT_S", patient(joining.CONNECT_S))
        yield


async def test_a_retried_enrolment_returns_the_same_certificate(cluster: EnrollingCluster) -> None:
    invitation = await cluster.invite("node-4")
    assert invitation.ca_fingerprint == cluster.fingerprint
    _, csr = make_csr("qkms.dev", "node-4")
    request = asking(invitation, csr)
    first = await cluster.ask(request)
    leaf = x509.load_der_x509_certificate(first.certificate)
    assert "127.0.0.4" in hosts_of(leaf.public_bytes(serialization.Encoding.PEM))
    again = await cluster.ask(request)
    assert (again.certificate, again.replayed) == (first.certificate, True)
    # Another request id, but the same certificate request: the response was lost and the machine restarted.
    assert (await cluster.ask(asking(invitation, csr))).certificate == first.certificate
    _, other = make_csr("qkms.dev", "node-4")
    code, info, _ = await refusal(cluster.ask(asking(invitation, other)))
    assert (code, info.reason) == (grpc.StatusCode.PERMISSION_DENIED, "JOIN_TOKEN_USED")


async def test_a_refused_request_does_not_consume_the_token(cluster: EnrollingCluster) -> None:
    invitation = await cluster.invite("node-4")
    second = await cluster.invite("node-5")
    _, csr = make_csr("qkms.dev", "node-4")
    _, foreign = make_csr("qkms.dev", "node-5")
    node_5, token_5 = parse_token(second.token)
    for request, reason in (
        (asking(invitation, csr, token=bytes(32)), "JOIN_TOKEN_INVALID"),
        (asking(invitation, csr, token=token_5), "JOIN_TOKEN_INVALID"),
        (asking(invitation, csr, node_id=node_5), "JOIN_TOKEN_INVALID"),
        (asking(invitation, csr, node_id="node-9"), "JOIN_TOKEN_INVALID"),
        (asking(invitation, csr, token=b"short"), "INVALID_FIELD"),
        (asking(invitation, foreign), "CSR_REFUSED"),
        (asking(invitation, b"no request"), "CSR_REFUSED"),
        (asking(invitation, csr, request_id="x"), "INVALID_FIELD"),
    ):
        _, info, _ = await refusal(cluster.ask(request))
        assert info.reason == reason
    assert (await cluster.ask(asking(invitation, csr))).certificate


async def test_an_expired_and_a_replaced_token_are_refused(cluster: EnrollingCluster) -> None:
    short = await cluster.invite("node-4", timedelta(seconds=1))
    _, csr = make_csr("qkms.dev", "node-4")
    await asyncio.sleep(1.1)
    _, info, text = await refusal(cluster.ask(asking(short, csr)))
    assert info.reason == "JOIN_TOKEN_EXPIRED"
    assert "ask the operator for a new one" in text
    fresh = await cluster.invite("node-4")
    _, info, _ = await refusal(cluster.ask(asking(short, csr)))
    assert info.reason == "JOIN_TOKEN_INVALID"
    assert (await cluster.ask(asking(fresh, csr))).certificate


async def test_the_enrolment_listener_serves_only_enrolment(cluster: EnrollingCluster) -> None:
    tls = grpc.ssl_channel_credentials(cluster.node.authority.certificate_path.read_bytes())
    async with grpc.aio.secure_channel(cluster.enrol, tls) as channel:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await cluster_pb2_grpc.ClusterServiceStub(channel).GetStatus(cluster_pb2.GetStatusRequest())
        assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
        _, csr = make_csr("qkms.dev", "node-1")
        stub = enrol_pb2_grpc.EnrolServiceStub(channel)
        code, _, _ = await refusal(stub.RenewCertificate(enrol_pb2.RenewCertificateRequest(csr=csr)))
        assert code is grpc.StatusCode.PERMISSION_DENIED
    async with grpc.aio.secure_channel(cluster.node.address, tls) as channel:
        with pytest.raises(grpc.aio.AioRpcError):
            await cluster_pb2_grpc.ClusterServiceStub(channel).GetStatus(cluster_pb2.GetStatusRequest())


async def test_only_the_member_itself_can_renew_its_certificate(cluster: EnrollingCluster) -> None:
    async def renew(identity: Identity, csr: bytes) -> enrol_pb2.RenewCertificateResponse:
        async with cluster.node.channel(identity) as channel:
            stub = enrol_pb2_grpc.EnrolServiceStub(channel)
            return await stub.RenewCertificate(enrol_pb2.RenewCertificateRequest(csr=csr))

    _, own = make_csr("qkms.dev", "node-1")
    leaf = x509.load_der_x509_certificate((await renew(Identity("node", "node-1"), own)).certificate)
    assert {"localhost", "127.0.0.1"} <= hosts_of(leaf.public_bytes(serialization.Encoding.PEM))
    _, foreign = make_csr("qkms.dev", "node-2")
    for identity, csr, reason in (
        (Identity("node", "node-1"), foreign, "CSR_REFUSED"),
        (Identity("node", "node-2"), foreign, "NOT_A_MEMBER"),
        (Identity("service", "alice"), own, "CSR_REFUSED"),
    ):
        _, info, _ = await refusal(renew(identity, csr))
        assert info.reason == reason


async def test_joining_creates_a_folder_that_a_node_can_start_from(cluster: EnrollingCluster) -> None:
    invitation = await cluster.invite("node-4")
    with pytest.raises(JoinFailed, match="Nothing was sent to it"):
        await cluster.join("00" * 32, invitation.token)
    with pytest.raises(JoinFailed, match="64 hexadecimal digits"):
        await cluster.join("00", invitation.token)
    with pytest.raises(JoinFailed, match="not a valid token"):
        await cluster.join(cluster.fingerprint, "node-4.abc")
    assert not (cluster.folder / "new").exists()
    config = load(await cluster.join(cluster.fingerprint, invitation.token))
    assert (config.node.id, config.cluster.joining, config.cluster.id) == ("node-4", True, "test")
    assert [m.id for m in config.cluster.members] == ["node-1", "node-4"]
    assert config.access == cluster.node.config.access
    assert config.root == cluster.node.config.root
    assert config.audit == cluster.node.config.audit
    assert (config.raft.listen, config.rpc.listen) == ("127.0.0.4:9101", "127.0.0.4:9201")
    assert config.tls.private_key.stat().st_mode & 0o777 == 0o600


async def test_joining_waits_until_the_cluster_has_a_leader(cluster: EnrollingCluster) -> None:
    invitation = await cluster.invite("node-4")
    cluster.node.replica.cut()
    joined = asyncio.create_task(cluster.join(cluster.fingerprint, invitation.token))

    async def refused() -> bool:
        calls = (cluster.folder / "data" / "audit").glob("calls-*.jsonl")
        return any(b"NO_QUORUM" in path.read_bytes() for path in calls)

    await eventually(refused)
    cluster.node.replica.heal()
    assert load(await joined).node.id == "node-4"


async def test_only_the_same_machine_can_repeat_a_lost_enrolment(
    cluster: EnrollingCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    invitation = await cluster.invite("node-4")

    def lost(*arguments: object) -> Path:
        raise JoinFailed("the machine went down before it had the answer")

    monkeypatch.setattr(joining, "_install", lost)
    with pytest.raises(JoinFailed, match="went down"):
        await cluster.join(cluster.fingerprint, invitation.token)
    monkeypatch.undo()
    pending = (cluster.folder / "new" / "join.json").read_text()
    assert invitation.token.partition(".")[2] not in pending
    assert load(await cluster.join(cluster.fingerprint, invitation.token)).node.id == "node-4"
    (cluster.folder / "new").rename(cluster.folder / "old")
    with pytest.raises(JoinFailed, match="has given its certificate to another request"):
        await cluster.join(cluster.fingerprint, invitation.token)


async def test_a_node_whose_certificate_was_lost_joins_again_and_keeps_its_configuration(
    cluster: EnrollingCluster,
) -> None:
    path = await cluster.join(cluster.fingerprint, (await cluster.invite("node-4")).token)
    path.write_text(path.read_text().replace("127.0.0.4:9201", "127.0.0.4:9999"))
    before = (path.parent / "node.pem").read_bytes()
    assert await cluster.join(cluster.fingerprint, (await cluster.invite("node-4")).token) == path
    assert (path.parent / "node.pem").read_bytes() != before
    assert load(path).rpc.listen == "127.0.0.4:9999"
    with pytest.raises(JoinFailed, match=r"belongs to node-4; choose another folder with --dir for node-5"):
        await cluster.join(cluster.fingerprint, (await cluster.invite("node-5")).token)


@pytest.fixture
def limit(monkeypatch):
    monkeypatch.setattr("qkms_node.frontends.grpc.server.ENROL_CONNECTIONS", 16)
    return 16


async def test_a_node_joins_while_others_fill_the_listener(limit, cluster):
    host, _, port = cluster.enrol.partition(":")
    invitation = await cluster.invite("node-4")
    with ExitStack() as held:
        for _ in range(limit):
            held.enter_context(socket.create_connection((host, int(port))))
        assert await cluster.join(cluster.fingerprint, invitation.token)


@pytest.mark.slow
async def test_calls_do_not_queue_for_longer_than_their_connections_last(cluster):
    """In a burst, living logins would otherwise wait behind those of connections that were evicted."""
    credentials = grpc.ssl_channel_credentials(cluster.node.authority.certificate_path.read_bytes())
    with ExitStack() as held:
        options = [("grpc.use_local_subchannel_pool", 1)]
        channels = [held.enter_context(grpc.secure_channel(cluster.enrol, credentials, options)) for _ in range(8)]
        calls = [each.unary_unary("/qkms.v1.EnrolService/Login").future(b"") for each in channels]
        time.sleep(ENROL_GRACE_S + 1)  # noqa: ASYNC251  The node's event loop is busy for that long.
        codes = [await asyncio.to_thread(each.code) for each in calls]
    assert grpc.StatusCode.CANCELLED in codes


async def test_unauthenticated_connections_are_limited(limit, cluster: EnrollingCluster) -> None:
    tls = ssl.create_default_context(cafile=str(cluster.node.authority.certificate_path))
    tls.set_alpn_protocols(["h2"])
    host, _, port = cluster.enrol.partition(":")

    def greeted(held: ExitStack) -> ssl.SSLSocket | None:
        plain = held.enter_context(socket.create_connection((host, int(port))))
        try:
            made = held.enter_context(tls.wrap_socket(plain, server_hostname="localhost"))
            return made if made.recv(1) else None
        except ssl.SSLError, ConnectionError:
            return None

    def is_open(connection: ssl.SSLSocket) -> bool:
        connection.setblocking(False)
        try:
            while connection.recv(4_096):
                pass
        except ssl.SSLWantReadError:
            return True
        except ssl.SSLError, ConnectionError:
            pass
        return False

    def admitted() -> tuple[int, int]:
        with ExitStack() as held:
            made = [one for _ in range(limit + 8) if (one := greeted(held)) is not None]
            return len(made), sum(map(is_open, made))

    count, still_open = await asyncio.to_thread(admitted)
    # Idle ones are closed after a while, and make room for others.
    assert still_open <= limit <= count


@pytest.mark.parametrize("cluster", ["require_qkd"], indirect=True)
async def test_join_can_be_repeated_with_a_forgotten_kme(cluster: EnrollingCluster) -> None:
    token = (await cluster.invite("node-4")).token
    with pytest.raises(JoinFailed, match=r"--kme-url: .* is not https://"):
        await cluster.join(cluster.fingerprint, token, kme_urls=["127.0.0.4:9301"])
    assert not (cluster.folder / "new").exists()
    with pytest.raises(JoinFailed, match="again with --kme-url"):
        await cluster.join(cluster.fingerprint, token)
    qkd = load(await cluster.join(cluster.fingerprint, token, kme_urls=["https://127.0.0.4:9301"])).qkd
    assert (qkd.kme_id, qkd.kme_url) == ("kme-4", "https://127.0.0.4:9301")


async def test_join_warns_of_options_without_effect(cluster: EnrollingCluster) -> None:
    for url in ("https://127.0.0.4:1", "https://127.0.0.4:2"):
        path = await cluster.join(cluster.fingerprint, (await cluster.invite("node-4")).token, kme_urls=[url])
    option, policy = review_config(path, JoinOptions(path.parent, rpc_listen="127.0.0.4:9201", kme_urls=[url]))
    assert option.startswith(f"--kme-url {url} was not applied")
    assert "pqc_only ignores the KME" in policy


async def declare_chain(cluster):
    """Declares a - b - c - d, with node-1 in a. The leader is to be in d."""
    links = [LinkRecord((x, y), (f"kme-{x}{y}", f"kme-{y}{x}"), ("relay",)) for x, y in ("ab", "bc", "cd")]
    sites = {"a": ("node-1",), "b": (), "c": (), "d": ()}
    declaration = DeclarationRecord(sites, tuple(links), preferred_site="d", root_policy=RootPolicy.PREFER_QKD)
    base = cluster.node.node.base
    await cluster.node.node.wait_root()
    await base.store.wait_for(has_sites, patient(5))
    await base.proposer.execute(DeclareTopology(make_request("id", "operator", "declare", b""), declaration))


async def test_a_witness_joins_without_a_kme(cluster):
    await declare_chain(cluster)
    token = (await cluster.invite("node-4", witness=True)).token
    with pytest.raises(JoinFailed, match="node-4 is a witness, which uses no KME"):
        await cluster.join(cluster.fingerprint, token, kme_urls=["https://127.0.0.4:1"])
    path = await cluster.join(cluster.fingerprint, token)
    config = load(path)
    assert (config.me.witness, config.qkd, list(review_config(path, JoinOptions(path.parent)))) == (True, None, [])


async def test_a_node_gets_its_site_the_links_and_the_policy_of_the_ledger(cluster):
    await declare_chain(cluster)
    await cluster.invite("node-5", site="c")
    token = (await cluster.invite("node-4", site="d")).token
    config = load(await cluster.join(cluster.fingerprint, token, kme_urls=["https://127.0.0.4:1"]))
    assert [member.site for member in config.cluster.members] == ["a", "d", "c"]
    assert config.cluster.links == (SiteLink(sites=("c", "d"), kmes=("kme-cd", "kme-dc"), relays=("relay",)),)
    assert (config.cluster.preferred_site, config.root.policy, config.qkd.kme_id) == ("d", "prefer_qkd", "kme-dc")


async def test_a_node_names_each_kme_of_its_site(cluster):
    await declare_chain(cluster)
    token = (await cluster.invite("node-4", site="b")).token
    url = "https://127.0.0.4:1"
    for options, problem in (
        ({"kme_urls": [url]}, "use the KMEs kme-ba, kme-bc"),
        ({"kme_urls": [url, f"kme-bc={url}"]}, "needs a name of its own"),
        ({"kme_urls": [f"kme-bc={url}"] * 2}, "needs a name of its own"),
        ({"kme_urls": [f"kme-bc={url}"], "kme_id": "kme-ba"}, "--kme-id: "),
    ):
        with pytest.raises(JoinFailed, match=problem):
            await cluster.join(cluster.fingerprint, token, **options)
    urls = [f"kme-bc={url}", f"typo={url}1"]
    path = await cluster.join(cluster.fingerprint, token, kme_urls=urls)
    assert [f"{kme.kme_id}={kme.kme_url}" for kme in load(path).qkd.kmes] == urls
    warning, relayed = review_config(path, JoinOptions(path.parent, kme_urls=urls))
    assert "it has no KME kme-ba" in warning
    assert "see qkd.allow_relays" in relayed


async def test_without_declarations_the_shared_configuration_has_only_released_fields(cluster):
    await cluster.node.node.wait_root()
    response = await cluster.ask(asking(await cluster.invite("node-4"), make_csr("qkms.dev", "node-4")[1]))
    shared = tomllib.loads(response.shared_config)["cluster"]
    assert set(shared) == {"id", "joining", "members"}
    assert [set(member) for member in shared["members"]] == [{"id", "raft_address", "rpc_address", "sae_id"}] * 2


async def test_a_join_token_has_256_bits_lasts_an_hour_and_is_stored_as_a_hash(cluster):
    invitation = await cluster.operator.add_member("node-4", "127.0.0.4:9101", "127.0.0.4:9201")
    _, secret = parse_token(invitation.token)
    with cluster.node.node.base.store.view() as state:
        record = state.join_tokens["node-4"]
        now_ms = state.time_ms
    assert (len(secret), record.token_hash) == (32, hashlib.sha256(secret).digest())
    assert 0 < record.expire_ms - now_ms <= 3_600_000
    assert not any(form in b"".join(cluster.node.ledger()) for form in (secret, invitation.token.encode()))


@asynccontextmanager
async def recording_server(material):
    """Yields the address of a server with this certificate, and the methods that were called there."""
    called = []

    class Recorder(grpc.GenericRpcHandler):
        def service(self, details):
            called.append(details.method)

    server = grpc.aio.server(handlers=[Recorder()])
    chain = material.certificate.read_bytes() + material.ca.read_bytes()
    port = server.add_secure_port(
        "127.0.0.1:0", grpc.ssl_server_credentials([(material.private_key.read_bytes(), chain)])
    )
    await server.start()
    try:
        yield f"127.0.0.1:{port}", called
    finally:
        await server.stop(None)


@pytest.mark.parametrize(
    ("kind", "host", "is_called"),
    [("node", "127.0.0.1", True), ("node", "127.0.0.2", False), ("kme", "127.0.0.1", False)],
)
async def test_joining_and_renewing_call_only_a_node_with_the_right_host_name(
    cluster, monkeypatch, kind, host, is_called
):
    monkeypatch.setitem(joining.RETRY_POLICY, "retryableStatusCodes", ["ABORTED"])
    node = cluster.node
    token = (await cluster.invite("node-4")).token
    material = node.authority.issue(Identity(kind, "other"), addresses=(host,))
    async with recording_server(material) as (address, called):
        with pytest.raises(JoinFailed):
            await replace(cluster, enrol=address).join(cluster.fingerprint, token)
        members = SimpleNamespace(
            peers=lambda _: dict.fromkeys(("other", "witness"), SimpleNamespace(rpc_address=address)),
            topology=lambda _: SimpleNamespace(witnesses=("witness",)),
        )
        with pytest.raises(QkmsError, match="no node signed"):
            await NodeSigners(node.config, members, node.replica, node.node.base.store).renew(b"request")
        with pytest.raises(errors.QkmsError):
            await asyncio.to_thread(renewal.renew, replace(node.profile(), endpoints={"other": address}))
    methods = [method.rpartition("/")[2] for method in called]
    assert methods == (["Enrol", "RenewCertificate", "RenewCertificate"] if is_called else [])
