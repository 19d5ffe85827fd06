"""A served node does not grow with the calls that it has finished: 1,000 of each outcome, on each frontend.

CI runs each frontend and each outcome at least once, and `make soak` every pair. `test_memory_of_calls.py` checks
every pair in a node of its own process.
"""

import http.client
import json
import socket
import ssl
import tomllib
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import timedelta
from itertools import chain, product

import grpc
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from basics.memory_cap import memory_cap
from protocols.kmip_requests import fields
from protocols.signed_by_aws import CALLER
from qkms.pki.development import Identity
from qkms.v1 import crypto_pb2 as pb
from qkms_client import RateLimit, Rule
from qkms_dev.cluster.waits import patient
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, encode, structure

pytestmark = [pytest.mark.unforked, pytest.mark.cluster, pytest.mark.slow]

NODE = "node-1"
SERVICE = Identity("service", "payments")
CALLS = 1_000
DATA = bytes(60_000)
GROWTH_MIB = 12
"""A fifth of what the requests hold together."""


class Target:
    """Each frontend is a context manager for one connection. It yields a function that encrypts `data`.

    That returns the bytes of the response or status, which contain the code of an error.
    """

    def __init__(self, world):
        self.world = world
        self.ports = world.cluster.layout.node_ports[NODE]
        self.files = world.cluster.authority.issue(SERVICE)
        self.tls = ssl.create_default_context(cafile=self.files.ca)
        self.tls.load_cert_chain(self.files.certificate, self.files.private_key)

    def rpc(self, key, data):
        return self._grpc(self.ports.rpc, "Encrypt", pb.EncryptRequest(name=f"keys/{key}", plaintext=data))

    def crypto(self, key, data):
        return self._grpc(self.ports.crypto, "Encrypt", pb.EncryptRequest(name=f"keys/{key}", plaintext=data))

    def batch(self, key, data):
        request = pb.BatchRequest(calls=[{"encrypt": {"name": f"keys/{key}", "plaintext": data}}])
        return self._grpc(self.ports.crypto, "Batch", request)

    def vault(self, key, data):
        body = json.dumps({"plaintext": b64encode(data).decode()})
        return self._http(self.ports.vault, f"/v1/transit/encrypt/{key}", body, {})

    def xks(self, key, data):
        [aws] = tomllib.loads((self.world.cluster.layout.folder / "aws-credentials.toml").read_text())[
            "credentials"
        ]
        body = {"requestMetadata": CALLER, "encryptionAlgorithm": "AES_GCM", "plaintext": b64encode(data).decode()}
        path = f"/kms/xks/v1/keys/{key}/encrypt"
        request = AWSRequest("POST", f"https://127.0.0.1:{self.ports.xks}{path}", data=json.dumps(body))
        credentials = Credentials(aws["access_key_id"], aws["secret_access_key"])
        SigV4Auth(credentials, "kms-xks-proxy", "eu-west-1").add_auth(request)
        return self._http(self.ports.xks, path, request.data, dict(request.headers))

    @contextmanager
    def kmip(self, key, data):
        version = fields(protocol_version={"protocol_version_major": 1, "protocol_version_minor": 4})
        payload = structure(Tag.REQUEST_PAYLOAD, fields(unique_identifier=key, data=data))
        item = structure(Tag.BATCH_ITEM, [Item(Tag.OPERATION, Type.ENUMERATION, Operation.ENCRYPT), payload])
        message = encode(structure(Tag.REQUEST_MESSAGE, [structure(Tag.REQUEST_HEADER, version), item]))
        plain = socket.create_connection(("127.0.0.1", self.ports.kmip), patient(30))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with self.tls.wrap_socket(plain, server_hostname="127.0.0.1") as tls, tls.makefile("rb") as reader:

            def send():
                tls.sendall(message)
                return reader.read(int.from_bytes(reader.read(8)[4:]))

            yield send

    @contextmanager
    def _grpc(self, port, method, request):
        pem = (file.read_bytes() for file in (self.files.ca, self.files.private_key, self.files.certificate))
        with grpc.secure_channel(f"127.0.0.1:{port}", grpc.ssl_channel_credentials(*pem)) as channel:
            call = channel.unary_unary(f"/qkms.v1.CryptoService/{method}")
            body = request.SerializeToString()

            def send():
                try:
                    return call(body, timeout=patient(30))
                except grpc.RpcError as error:
                    return dict(error.trailing_metadata())["grpc-status-details-bin"]

            yield send

    @contextmanager
    def _http(self, port, path, body, headers):
        connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=patient(30), context=self.tls)

        def send():
            connection.request("POST", path, body, headers)
            return connection.getresponse().read()

        with closing(connection):
            yield send

    def check(self, frontend, key, expected, data=DATA, calls=CALLS, connections=1, growth_mib=GROWTH_MIB):
        """`expected`: a part of every response; None for a success, which is larger than `data`."""

        def is_expected(response):
            return expected.encode() in response if expected else len(response) > len(data)

        def repeat(count):
            with getattr(self, frontend)(key, data) as send:
                responses = (send() for _ in range(count))
                return [each[:300] for each in responses if not is_expected(each)]

        with ThreadPoolExecutor(connections) as pool:
            list(pool.map(repeat, [3] * connections))  # the node's buffers reach their size
            with memory_cap(self.world.cluster.member(NODE).pid, growth_mib):
                others = list(chain.from_iterable(pool.map(repeat, [calls // connections] * connections)))
        assert len(others) <= (20 if expected == "RATE_LIMITED" else 0), others[0]  # its bucket refills


FRONTENDS = ("vault", "rpc", "crypto", "batch", "kmip", "xks")
OUTCOMES = {
    "allowed": None,
    "denied": "PERMISSION_DENIED",
    "limited": "RATE_LIMITED",
    "missing": "KEY_NOT_FOUND",
    "-!-": "INVALID_FIELD",
}
PAIRS_IN_CI = {
    ("vault", "denied"),
    ("rpc", "denied"),
    ("crypto", "limited"),
    ("batch", "missing"),
    ("kmip", "allowed"),
    ("xks", "-!-"),
}


def soak(*values):
    return pytest.param(*values, marks=pytest.mark.soak)


@contextmanager
def serve(make_world, nodes, **settings):
    overrides = {"node": {"qkd": None, "root": {"policy": "pqc_only"}, **settings}}
    without = tuple(f"kme-{number + 1}" for number in range(nodes))
    with make_world(nodes=nodes, without=without, overrides=overrides) as world:
        world.observer.wait_root(1)
        yield Target(world)


@pytest.fixture(scope="module")
def target(make_world):
    operators = {"principals": [Identity("operator", "*").uri], "actions": ["*"], "keys": ["*"]}
    with serve(make_world, 1, access={"rules": [operators]}) as target:
        operator = target.world.operator
        for key in ("allowed", "denied", "limited"):
            operator.create_key(key, exportable=True)
        rules = [
            Rule(("crypto.*",), ("allowed", "missing")),
            Rule(("crypto.*",), ("denied",), allow=False),
            Rule(("keys.get",), keys=("*",)),
            Rule(("crypto.*",), ("limited",), rate_limit=RateLimit(per_minute=1, burst=1)),
        ]
        operator.create_policy("refusals", rules)
        operator.create_role("refusals", principals=[SERVICE.uri], policies=["refusals"])
        yield target


@pytest.mark.parametrize(
    ("frontend", "key"), [pair if pair in PAIRS_IN_CI else soak(*pair) for pair in product(FRONTENDS, OUTCOMES)]
)
def test_outcomes(target, frontend, key):
    # Vault's encrypt goes on to create a missing key, and XKS has its own name for invalid fields.
    special = {("vault", "missing"): "keys.create", ("xks", "-!-"): "ValidationException"}
    target.check(frontend, key, special.get((frontend, key), OUTCOMES[key]))


@pytest.mark.parametrize("frontend", ["crypto", soak("rpc"), soak("batch"), soak("xks")])
def test_plaintexts_that_are_too_large(target, frontend):
    target.check(frontend, "allowed", "too long" if frontend == "xks" else "PLAINTEXT_TOO_LARGE", bytes(70_000))


@pytest.mark.parametrize("calls", [64, soak(224)])
@pytest.mark.parametrize(("size", "code"), [(1_900_000, None), (2_200_000, "PLAINTEXT_TOO_LARGE")])
def test_transit_requests_of_megabytes(target, size, code, calls):
    target.check("vault", "allowed", code, bytes(size), calls=calls, growth_mib=40)


@pytest.mark.parametrize("frontends", [("crypto",), soak(FRONTENDS)], ids=["one", "all"])
def test_sealed_and_stale_nodes(make_world, frontends):
    with serve(make_world, 3, raft={"barrier_timeout_ms": 20}) as target:
        world = target.world
        world.operator.create_key("strict", max_staleness=timedelta(0), exportable=True)
        world.operator.create_key("k", exportable=True)
        world.observer.wait_agreement()
        world.operator.seal(NODE)
        for frontend in frontends:
            target.check(frontend, "k", "SEALED")
        for node in ("node-2", "node-3"):
            world.cluster.member(node).kill()
        for frontend in frontends:
            target.check(frontend, "strict", "TOO_STALE", connections=10)
