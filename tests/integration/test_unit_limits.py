"""Each program serves under the limits of its unit in examples/systemd, the node with read-only TLS files."""

import socket
import subprocess

import pytest

from deployments import unit_limits
from qkms import tls
from qkms.addresses import split_address
from qkms.tls.blocking import handshake_over, receive_over
from qkms_client import Client
from qkms_dev.cluster.config import overlay_file
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient
from qkms_node.config.node import load
from real_clusters.init_ports import first_port
from runbooks.typed_site import TypedSite

pytestmark = [
    pytest.mark.unforked,
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.skipif(bool(unit_limits.missing()), reason=unit_limits.missing()),
]

PSK = bytes(range(32)).hex()
KME = """
kme = {{ id = "kme-1", listen = "127.0.0.1:{}", link_listen = "127.0.0.1:{}", data_dir = "data", admins = ["{}"] }}
tls = {{ ca = "ca.pem", certificate = "kme-1.pem", private_key = "kme-1.key" }}
"""


def start(site, program, folder, ready, **options):
    scratch = site.folder / f"{folder.name}.unit"
    process = Process(program, unit_limits.confine(program, folder, scratch, **options), scratch / "log")
    site.nodes[folder.name] = process
    process.start()

    def require_ready():
        if not ready(process):
            raise NotYet("not ready")

    process.wait_ready(require_ready)
    return process


def connect(address, context):
    host, port = split_address(address)
    sock = socket.create_connection((host, port), patient(10))
    session = tls.Session(context, host)
    handshake_over(sock, session)
    return sock, session


def operator_context(site, **options):
    files = (site.profile.with_name(name) for name in ("operator.pem", "operator.key"))
    return tls.client_context([site.profile.with_name("ca.pem")], *files, **options)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = TypedSite(tmp_path_factory.mktemp("units"))
    site.typed(f"qkms-node init --cluster example --node node-1=127.0.0.1:{first_port()}")
    site.profile.write_text(f"timeout_s = {patient(20.0)}\n{site.profile.read_text()}")
    home = site.folder / "example/node-1"
    (skip, metrics) = free_ports(2)
    (home / "psks.txt").touch(0o600)
    (home / "psks.txt").write_text(f"router:{PSK}\n")
    sections = {
        "northbound": {"saes": ["router"], "psk_file": "psks.txt", "skip": {"listen": f"127.0.0.1:{skip}"}},
        "metrics": {"listen": f"127.0.0.1:{metrics}"},
    }
    (home / "tls").mkdir()
    for field, name in (("ca", "ca.pem"), ("certificate", "node.pem"), ("private_key", "node.key")):
        (home / name).rename(home / "tls" / name)
        sections.setdefault("tls", {})[field] = f"tls/{name}"
    read_only = "--ro-bind", home / "tls", "/var/lib/qkms/node-1/tls"
    overlay_file(home / "node.toml", {"node": sections}, "node")
    try:
        start(site, "qkms-node", home, lambda node: "node.ready" in node.tail(100), mounts=read_only)
        yield site
    finally:
        for process in site.nodes.values():
            process.kill()


def test_node_serves_keys_also_from_worker_processes(site):
    with Client.from_profile(site.profile) as client:
        client.create_key("payments")
        assert client.decrypt("payments", client.encrypt("payments", b"secret")).plaintext == b"secret"
        client.create_key("releases", algorithm="SLH_DSA_SHA2_128F")
        assert client.verify("releases", b"text", client.sign("releases", b"text"))


def test_node_negotiates_alpn_and_pre_shared_keys(site):
    config = load(site.folder / "example/node-1/node.toml")
    sock, session = connect(config.rpc.crypto_listen, operator_context(site, alpn=["http/1.1", "h2"]))
    sock.close()
    assert session.alpn == "h2"
    options = "-quiet", "-connect", config.northbound.skip.listen, "-psk_identity", "router", "-psk", PSK
    request = b"GET /capabilities HTTP/1.1\r\nHost: kp\r\nConnection: close\r\n\r\n"
    done = subprocess.run(
        ["openssl", "s_client", *options], input=request, capture_output=True, timeout=patient(20)
    )
    assert b'"localSystemID":"router"' in done.stdout.replace(b" ", b"")


def test_node_leaves_its_mark_beside_the_data_if_the_certificates_are_read_only(site):
    def require_mark():
        if not (site.folder / "example/node-1/example.node-1.bootstrapped").exists():
            raise NotYet("no mark")

    site.nodes["node-1"].wait_ready(require_mark)


def test_agent_serves(site):
    with Client.from_profile(site.profile) as client:
        client.create_key("etcd")
    path = site.folder / "operator.unit/run/kms.sock"
    variables = {"COMMAND": "kubernetes --key etcd"}
    start(site, "qkms-agent", site.profile.parent, lambda _: path.exists(), variables=variables)
    site.typed(f"qkms-agent kubernetes-status --socket {path}")


def test_kme_serves(site):
    site.typed("qkms cert issue kme kme-1 --ca example/ca --host 127.0.0.1")
    ports = free_ports(2)
    home = site.folder / "kme-1"
    (home / "kme.toml").write_text(KME.format(*ports, "spiffe://example/operator/operator"))
    start(site, "qkms-kme", home, lambda kme: "kme.ready" in kme.tail(100))
    sock, session = connect(f"127.0.0.1:{ports[0]}", operator_context(site))
    with sock:
        sock.sendall(session.send(b"GET /admin/v1/faults HTTP/1.1\r\nHost: kme\r\n\r\n"))
        while not (response := receive_over(sock, session)):
            pass
    assert response.startswith(b"HTTP/1.1 200")
