"""A real node with 1,024 files serves its clients while others hold connections or unfinished requests."""

import re
import socket
import ssl
import time
import tomllib
from contextlib import ExitStack, suppress
from pathlib import Path

import grpc
import httpx
import pytest
from msgspec.structs import asdict

from basics.memory_cap import memory_cap
from protocols import signed_by_aws
from protocols.pykmip import ProxyKmipClient, enums
from qkms.system import raise_open_files_limit
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_client import Client, load_profile
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.frontends import write_endpoints_file
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import NotYet, patient, wait_for

pytestmark = [
    pytest.mark.unforked,
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),
]

OWN = ("crypto", "vault", "xks", "kmip", "northbound", "northbound_skip", "metrics", "metrics_tls")


class Target:
    """The node, and real clients of each of its listeners."""

    def __init__(self, cluster, operator, ports):
        self.cluster = cluster
        self.operator = operator
        self.ports = ports
        faces = write_endpoints_file(cluster.layout, cluster.network, cluster.authority, operator)
        self.faces = tomllib.loads(faces.read_text())

    def context(self, face=None):
        trusted = ssl.create_default_context(cafile=self.cluster.authority.certificate_path)
        if face is not None:
            trusted.load_cert_chain(self.faces[face]["certificate"], self.faces[face]["private_key"])
        return trusted

    def connect(self, name, context=None):
        plain = socket.create_connection(("127.0.0.1", self.ports[name]), patient(10))
        return context.wrap_socket(plain, server_hostname="127.0.0.1") if context else plain

    def request(self, name, path, face=None, method="GET", **options):
        url = f"{'http' if name == 'metrics' else 'https'}://127.0.0.1:{self.ports[name]}{path}"
        return httpx.request(
            method, url, verify=self.context(face), timeout=patient(10), trust_env=False, **options
        )

    def memory_cap(self, growth_mib):
        return memory_cap(self.cluster.nodes["node-1"].pid, growth_mib)

    def serves_everybody(self):
        """Each on a new connection. Creating keys needs the journal and the audit, whose files rotate."""
        xks, kmip = self.faces["xks"], self.faces["kmip"]
        token = {"X-Vault-Token": self.faces["vault"]["token"]}
        self.request("vault", "/v1/transit/random", method="POST", headers=token).raise_for_status()
        self.request("northbound", "/api/v1/keys/sae:b/enc_keys", "etsi014").raise_for_status()
        self.request("northbound_skip", "/capabilities", "skip").raise_for_status()
        self.request("metrics", "/health/write").raise_for_status()
        assert self.request("metrics_tls", "/metrics", "vault").status_code == 403
        key = xks["access_key_id"], xks["secret_access_key"]
        assert signed_by_aws.ask(f"{xks['address']}{xks['path']}/health", key, self.context())[0] == 200
        files = [kmip[name] for name in ("certificate", "private_key", "ca")]
        with ProxyKmipClient("127.0.0.1", self.ports["kmip"], *files, config_file="/dev/null") as client:
            for _ in range(20):
                assert client.create(enums.CryptographicAlgorithm.AES, 256)
        service = (Path(self.faces["vault"][name]).read_bytes() for name in ("ca", "private_key", "certificate"))
        credentials = grpc.ssl_channel_credentials(*service)
        with grpc.secure_channel(f"127.0.0.1:{self.ports['crypto']}", credentials) as channel:
            asked = crypto_pb2.RandomBytesRequest(length=1)
            crypto_pb2_grpc.CryptoServiceStub(channel).RandomBytes(asked, timeout=patient(10))
        with Client(load_profile(self.cluster.layout.profile)) as connecting:
            connecting.status("node-1", timeout=patient(10))
        self.operator.status("node-1")


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    raise_open_files_limit()
    layout = open_layout(tmp_path_factory.mktemp("floods"), nodes=1)
    ports = asdict(layout.node_ports["node-1"]) | asdict(layout.kme_ports["kme-1"])
    ports["metrics"], ports["metrics_tls"] = free_ports(2)
    metrics = {"listen": f"127.0.0.1:{ports['metrics']}", "tls_listen": f"127.0.0.1:{ports['metrics_tls']}"}
    with Cluster(layout, overrides={"node": {"metrics": metrics, "audit": {"rotate_bytes": 4_096}}}) as cluster:
        node = cluster.nodes["node-1"]
        node.command = ("/bin/sh", "-c", 'ulimit -n 1024 && exec "$@"', "sh", *node.command)
        cluster.start()
        with Client(load_profile(layout.profile)) as operator:
            made = Target(cluster, operator, ports)

            def ready():
                if made.request("metrics", "/health/write").status_code != 200:
                    raise NotYet("the node has no root")

            wait_for("a root", ready, patient(30))
            yield made
        node.require_running()


@pytest.fixture(autouse=True)
def without_earlier_connections(target):
    def closed():
        counts = re.findall(
            r'^qkms_connections\{listener="(?!metrics)\w+"\} (\d+)',
            target.request("metrics", "/metrics").text,
            re.M,
        )
        if sum(map(int, counts)) > 2:
            raise NotYet("the node has yet to close the connections of an earlier test")

    wait_for("closed connections", closed, patient(30))


def test_silent_connections_change_nothing(target):
    with target.memory_cap(60), ExitStack() as held:
        for name in (*OWN, "raft", "enrol", "rpc"):
            for number in range(1_100):
                held.enter_context(target.connect(name))
                if name == "raft" and number % 16 == 0:
                    # Its backlog is short, and the kernel repeats a dropped SYN only after a second.
                    time.sleep(0.03)

        def evicted():
            scrape = target.request("metrics", "/metrics").text
            if any(f'dropped_total{{listener="{name}",reason="full"}}' not in scrape for name in ("rpc", "enrol")):
                raise NotYet("no connection was dropped at grpcio's listeners")

        wait_for("room", evicted, patient(10))
        target.serves_everybody()


def test_idle_tls_connections_lock_nobody_out(target):
    with target.memory_cap(60), ExitStack() as held:
        anonymous = target.context()
        for name in ("vault", "xks"):
            for _ in range(300):
                held.enter_context(target.connect(name, anonymous))
        target.serves_everybody()


@pytest.mark.parametrize("name", ["vault", "kmip"])
def test_unfinished_requests_are_refused_beyond_the_budget(target, name):
    size = 1_000_000
    context = target.context("vault")
    heads = {
        "vault": b"POST /v1/transit/random HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n" % size,
        "kmip": b"\x42\x00\x78\x01" + size.to_bytes(4),
    }
    with target.memory_cap(100), ExitStack() as held:
        connections = [held.enter_context(target.connect(name, context)) for _ in range(180)]
        for connection in connections:
            connection.sendall(heads[name])
        # The node reads those in any order, but all of them before it ends another handshake.
        late = held.enter_context(target.connect(name, context))
        late.sendall(heads[name])
        assert b"RESOURCE_EXHAUSTED" in late.recv(4_096)
        for connection in connections:
            with suppress(OSError):
                connection.sendall(bytes(size - 1))
        target.request("northbound", "/api/v1/keys/sae:b/enc_keys", "etsi014").raise_for_status()
