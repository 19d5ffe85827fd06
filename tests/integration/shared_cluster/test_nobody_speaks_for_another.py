"""A certificate of the cluster's CA is accepted only by the listeners meant for its owner.

test_unauthenticated_peers.py covers callers without such a certificate, and the Raft listener. Here every caller
has a valid certificate, but uses someone else's listener.
"""

import ssl
import uuid
from collections.abc import Iterator
from typing import Any

import grpc
import httpx
import pytest
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from basics.refusal import NotRefused, refusal_of
from protocols.frontend_rows import ISSUER_SETTINGS
from qkms.batchable import BY_PATH
from qkms.crypto.kem import HybridPrivateKey
from qkms.pki.development import Identity
from qkms.v1 import crypto_pb2 as crypto
from qkms.v1 import key_pb2 as keys
from qkms.v1 import session_pb2 as sessions
from qkms_client.errors import GrantNotFound, MemberNotReady, PermissionDenied, QkmsError
from qkms_client.transport.failures.status import error_of_status
from qkms_dev.cluster.waits import patient
from qkms_dev.cluster.world import World
from qkms_node.api.catalog import SERVICES

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TIMEOUT_S = patient(5.0)
FOR_MEMBERS = "EnrolService"  # covered by its own tests
NOT_OF_A_VERSION = ("StageVersion", "StagePartnerVersion", "ImportVersion")  # but of a key or an import
COLLECTIONS = {"Policy": "policies", "Role": "roles", "Tenant": "tenants", "Issuer": "issuers"}

# Members are not clients: neither other nodes, nor the node itself, nor KMEs.
NO_CLIENTS = (Identity("node", "node-2"), Identity("node", "node-1"), Identity("kme", "kme-1"))


def methods() -> Iterator[Any]:
    """The descriptor of each API method that is meant for clients."""
    for service in SERVICES:
        if service.name == "EnrolService":  # meant for members; covered by test_enrolment
            continue
        yield from service.methods


def acceptable_request(method: Any) -> Message:
    """A request with valid fields, so that it can only be refused because of the caller."""
    name = "keys/payments"
    if method.containing_service.name == "SessionService":
        name = f"sessions/{uuid.uuid4()}"
    elif method.name == "ImportVersion":
        name = f"{name}/imports/{uuid.uuid4()}"
    elif method.name == "RevokeGrant":
        name = f"grants/{uuid.uuid4()}"
    elif method.name.endswith("Token"):
        name = f"tokens/{uuid.uuid4().hex}"
    elif method.name.endswith("Version") and method.name not in NOT_OF_A_VERSION:
        name = f"{name}/versions/1"
    for suffix, collection in COLLECTIONS.items():
        if method.name.endswith(suffix):
            name = f"{collection}/one"
    public = HybridPrivateKey.generate().public
    recovery = {"set_id": "00112233445566aa", "threshold": 2, "share_count": 3}
    filling: dict[str, Any] = {
        "name": name,
        "names": ["keys/payments"],
        "parent": "keys/payments",
        "key_id": "payments",
        "request_id": str(uuid.uuid4()),
        "algorithm": keys.AES_256_GCM,
        "suite": sessions.MLKEM768_X25519_SHA256,
        "session_id": str(uuid.uuid4()),
        "offer": sessions.SessionOffer(mlkem_public_key=bytes(1184), x25519_public_key=bytes(32), nonce=bytes(32)),
        "tag": bytes(32),
        "responder": "spiffe://qkms.dev/service/ledger",
        "expected_primary_version": 1,
        "message": b"attack at dawn",
        "node_id": "node-9",
        "declared": {"preferred_site": "nowhere"},
        "peer_node_id": "node-2",
        "raft_address": "127.0.0.1:1",
        "rpc_address": "127.0.0.1:2",
        "key": keys.Key(name="keys/payments", labels={"a": "b"})
        if method.name == "UpdateKey"
        else "keys/payments",
        "update_mask": {"paths": ["labels"]},
        "method": "Encrypt" if method.name == "ListBusiest" else keys.RSA_OAEP_SHA256,
        "wrapped_material": bytes(384),
        "policy_id": "one",
        "partner_id": "one",
        "role_id": "one",
        "tenant_id": "one",
        "issuer_id": "one",
        "settings": ISSUER_SETTINGS,
        "rules": [{"effect": 1, "actions": ["keys.get"], "keys": ["*"]}],
        "principals": ["somebody"],
        "grant_id": str(uuid.uuid4()),
        "grantee": "spiffe://qkms.dev/service/ledger",
        "actions": ["keys.get"],
        "keys": ["keys/payments"],
        "policies": ["policies/one"],
        "ttl": {"seconds": 60},
        "token_hash": bytes(range(32)),
        "principal": "spiffe://qkms.dev/service/ledger",
        "action": "keys.get",
        "selector": {"serial": "01"},
        "certificate": b"-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----",
        "chain": 1,
        "recovery": {**recovery, "public_key": {"mlkem": public.mlkem, "x25519": public.x25519}},
        "set_id": "00112233445566aa",
        "recovery_set_id": "00112233445566aa",
        "restore_id": str(uuid.uuid4()),
        "prepared": True,
        "part": {"restore_id": str(uuid.uuid4())},
    }
    fields = method.input_type.fields_by_name
    if method.containing_service.name == "CryptoService" and {"call", "calls"} & set(fields):
        of_methods = {f"/{m.containing_service.full_name}/{m.name}": m for m in methods()}
        calls = [carried.call(acceptable_request(of_methods[path])) for path, carried in BY_PATH.items()]
        filling = {"call": calls[0], "calls": calls}
    request: Message = GetMessageClass(method.input_type)(**{f: v for f, v in filling.items() if f in fields})
    return request


def stub_of(channel: grpc.Channel, method: Any) -> Any:
    if method.client_streaming:
        streaming: Any = channel.stream_stream(
            f"/{method.containing_service.full_name}/{method.name}",
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=GetMessageClass(method.output_type).FromString,
        )
        return lambda request, timeout: streaming(iter([request]), timeout=timeout)
    kind: Any = channel.unary_stream if method.server_streaming else channel.unary_unary
    return kind(
        f"/{method.containing_service.full_name}/{method.name}",
        request_serializer=lambda message: message.SerializeToString(),
        response_deserializer=GetMessageClass(method.output_type).FromString,
    )


def answer_to(stub: Any, request: Message) -> Any:
    """The answer, or the first one of a stream."""
    answer = stub(request, timeout=TIMEOUT_S)
    return next(answer) if isinstance(answer, Iterator) else answer


def how_refused(stub: Any, request: Message) -> QkmsError:
    """The error of a call, or the common error of all calls it carries. Raises NotRefused."""
    answers: list[crypto.CryptoAnswer] = []

    def answer() -> Message:
        given: Any = answer_to(stub, request)
        if isinstance(given, crypto.StreamResponse):
            answers.append(given.answer)
        elif isinstance(given, crypto.BatchResponse):
            answers.extend(given.answers)
        return given

    try:
        return refusal_of(answer)
    except NotRefused:
        errors = [error_of_status(one.status) for one in answers if one.HasField("status")]
        if not answers or len(errors) < len(answers) or len({error.reason for error in errors}) > 1:
            raise
        return errors[0]


@pytest.mark.parametrize("who", NO_CLIENTS, ids=lambda who: f"{who.kind} {who.name}")
def test_no_method_serves_a_member(healthy: World, who: Identity) -> None:
    files = healthy.cluster.authority.issue(who)
    credentials = grpc.ssl_channel_credentials(
        files.ca.read_bytes(), files.private_key.read_bytes(), files.certificate.read_bytes()
    )
    refused = {}
    served = {}
    with grpc.secure_channel(healthy.cluster.network.rpc("node-1"), credentials) as channel:
        for method in methods():
            stub = stub_of(channel, method)
            request = acceptable_request(method)
            try:
                refused[method.full_name] = how_refused(stub, request)
            except NotRefused:
                served[method.full_name] = answer_to(stub, request)
    # The caller learns only that there is no such grant.
    assert isinstance(refused.pop("qkms.v1.PolicyService.RevokeGrant"), GrantNotFound)
    if who == Identity("node", "node-1"):  # `qkms-node trust-witness` calls its own node, which has a leader
        assert isinstance(refused.pop("qkms.v1.ClusterService.TrustWitness"), MemberNotReady)
    otherwise = [f"{name}: {error}" for name, error in refused.items() if not isinstance(error, PermissionDenied)]
    assert not otherwise, "\n".join(otherwise)
    assert len(refused) > 20
    # Every caller may list the grants given to itself; a member has none.
    assert served.pop("qkms.v1.PolicyService.ListGrants").grants == []
    # Every caller may learn where the nodes are.
    assert served.pop("qkms.v1.ClusterService.ListEndpoints").endpoints
    # `qkms-node unseal` uses this call at its own node.
    may_unseal = who == Identity("node", "node-1")
    assert set(served) == ({"qkms.v1.ClusterService.Unseal"} if may_unseal else set())


def knock(world: World, who: Identity, url: str, body: dict[str, str] | None = None) -> httpx.Response:
    """Sends `who`'s request to a KME's listener: a GET, or a POST of `body`."""
    files = world.cluster.authority.issue(who)
    tls = ssl.create_default_context(cafile=str(files.ca))
    tls.load_cert_chain(files.certificate, files.private_key)
    with httpx.Client(verify=tls, timeout=TIMEOUT_S, trust_env=False) as http:
        return http.get(url) if body is None else http.post(url, json=body)


@pytest.mark.parametrize("path", ["status", "enc_keys", "dec_keys?key_ID=" + str(uuid.UUID(int=7))])
@pytest.mark.parametrize(
    "who",
    [
        Identity("node", "node-2"),
        Identity("node", "node-9"),
        Identity("kme", "kme-1"),
        Identity("kme", "kme-2"),
        Identity("operator", "admin"),
        Identity("service", "payments"),
        # The name of the SAE in a certificate of another kind.
        Identity("service", "node-1"),
        Identity("kme", "node-1"),
    ],
    ids=lambda who: f"{who.kind} {who.name}",
)
def test_a_kme_serves_only_its_own_node(healthy: World, who: Identity, path: str) -> None:
    port = healthy.cluster.layout.kme_ports["kme-1"].etsi014
    answer = knock(healthy, who, f"https://127.0.0.1:{port}/api/v1/keys/node-2/{path}")
    assert (answer.status_code, answer.content) == (401, b"")


def test_a_kme_serves_its_own_node(healthy: World) -> None:
    port = healthy.cluster.layout.kme_ports["kme-1"].etsi014
    answer = knock(healthy, Identity("node", "node-1"), f"https://127.0.0.1:{port}/api/v1/keys/node-2/status")
    assert (answer.status_code, answer.json()["master_SAE_ID"]) == (200, "node-1")


@pytest.mark.parametrize("operation", ["hello", "offer", "assign", "discard", "faults"])
@pytest.mark.parametrize(
    "who",
    [
        Identity("node", "node-1"),
        Identity("node", "node-2"),
        Identity("operator", "admin"),
        Identity("service", "payments"),
        Identity("kme", "kme-1"),
        Identity("service", "kme-2"),
        Identity("node", "kme-2"),
    ],
    ids=lambda who: f"{who.kind} {who.name}",
)
def test_the_link_listener_serves_only_kmes_of_the_links(healthy: World, who: Identity, operation: str) -> None:
    port = healthy.cluster.layout.kme_ports["kme-1"].link
    answer = knock(healthy, who, f"https://127.0.0.1:{port}/link/v1/{operation}", {})
    assert (answer.status_code, answer.content) == (403, b"")


def test_the_link_listener_serves_a_kme_of_a_link(healthy: World) -> None:
    """The empty request is refused, but not the caller."""
    port = healthy.cluster.layout.kme_ports["kme-1"].link
    answer = knock(healthy, Identity("kme", "kme-2"), f"https://127.0.0.1:{port}/link/v1/discard", {})
    assert answer.status_code == 400
