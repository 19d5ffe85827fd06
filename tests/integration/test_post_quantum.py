"""Follows docs/operate/post-quantum.md with real processes: a new ML-DSA cluster, and one that moves over."""

import json
import os
import re
import shutil
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import grpc
import hvac
import msgspec
import pytest
from cryptography import x509
from etsi_qkd_014_client import QKD014Client

from foreign_keys.classical_chains import sign_chain
from foreign_keys.issuers import Issuer
from protocols.pykmip import ProxyKmipClient, enums
from qkd_rigs.topologies import edit_example
from qkms import tls
from qkms.fs.atomic import replace_durably
from qkms.fs.pem import PemText
from qkms.pki.algorithms import ML_DSA, P256, generate_key, has_ml_dsa_key
from qkms.pki.authority import Authority, Subject
from qkms.pki.intermediates import record_intermediate
from qkms.pki.refusals import presents_ml_dsa
from qkms.tls.blocking import handshake_over
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_client import Client, Login, Profile
from qkms_client.types.access import Rule
from qkms_dev.cluster.process import Process
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_node.pki.csr import make_csr
from qkms_node.setup.join import _PendingRequest
from runbooks.documented_commands import ROOT
from runbooks.runbook_cluster import NODES, open_runbook_cluster
from runbooks.typed_joins import replace_while_joining
from runbooks.walkthrough import Shell, read_blocks
from sdk_programs.traffic import traffic

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PAGE = "operate/post-quantum.md"
ADMIT = "Admit classical programs"
MOVE = "Move a running cluster"
MEMBERS = ("west-1", "east-1", "cloud-1")
ENCRYPTORS = '[[encryptors]]\nsites = ["west", "east"]\nsaes = ["sae:west-*", "sae:east-*"]\n'


class Witnessed:
    """The example `witness`, whose CA has signed 20 earlier intermediates. `kms` is the operator's client."""

    def __init__(self, shell):
        self.shell = shell
        self.folder = shell.folder
        self.host = shell.localize("10.0.0.1")
        self.profile = self.folder / "witness/operator/profile.toml"

    def create(self):
        text = edit_example("witness").decode().replace("127.0.0.1", self.host)
        (self.folder / "witness.toml").write_text(f"{text}\n{ENCRYPTORS}")
        self.shell.run("qkms-node init --topology witness.toml --ca-algorithm ml-dsa-65 --metrics")
        self.root = Authority.open(self.folder / "witness/ca")
        for _ in range(20):
            earlier = self.root.sign_intermediate(generate_key(ML_DSA).public_key(), "earlier")
            record_intermediate(self.folder / "witness/ca", "earlier", earlier)
        for owner in (*MEMBERS, "operator"):
            shutil.copy(self.folder / "witness/ca/ca.pem", self.folder / "witness" / owner)
        vault = self.shell.localize(read_blocks(PAGE, ADMIT)[0])
        with (self.folder / "witness/west-1/node.toml").open("a") as config:
            config.write(f"\n{vault}\n{vault.replace('vault', 'kmip').replace(':8200', ':5696')}")
        self.profile.write_text(f"timeout_s = {patient(30.0)}\n{self.profile.read_text()}")
        self.shell.run(f"export QKMS_PROFILE={self.profile}")
        self.shell.run("qkms-kme serve --network witness.toml --dir witness/kmes")
        self.start("witness")

    def start(self, parent):
        for node in MEMBERS:
            self.shell.run("qkms-node serve --config node.toml", f"{parent}/{node}")

    def permit(self, name, principals, actions):
        self.kms.create_policy(name, [Rule(actions=actions, keys=("*",))])
        self.kms.create_role(name, principals=principals, policies=[name])

    def locate(self, name):
        """The certificate, key and CA that `qkms cert issue` has written."""
        return [str(self.folder / name / each) for each in (f"{name}.pem", f"{name}.key", "ca.pem")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(Shell(tmp_path_factory.mktemp("ml-dsa"), Path(sys.executable).parent)) as shell:
        cluster = Witnessed(shell)
        cluster.create()
        shell.run("qkms keys create first --required-grade qkd+pqc --timeout 2m")
        with Client.from_profile(cluster.profile) as cluster.kms:
            yield cluster


def is_all_ml_dsa(path):
    return all(map(has_ml_dsa_key, x509.load_pem_x509_certificates(Path(path).read_bytes())))


def test_services_renew_log_in_open_sessions_and_are_revoked(cluster):
    shell = cluster.shell
    cluster.permit("services", ["spiffe://witness/service/*"], ("crypto.*", "sessions.*"))
    shell.run("qkms cert issue service shop --ca witness/ca\nqkms --profile shop/profile.toml cert renew")
    certificate, key, ca = map(Path, cluster.locate("shop"))
    assert is_all_ml_dsa(certificate)
    credentials = grpc.ssl_channel_credentials(ca.read_bytes(), key.read_bytes(), certificate.read_bytes())
    for port in (9201, 9204):
        with grpc.secure_channel(
            f"{cluster.host}:{port}", credentials, [("grpc.enable_http_proxy", 0)]
        ) as channel:
            stub = crypto_pb2_grpc.CryptoServiceStub(channel)
            stub.RandomBytes(crypto_pb2.RandomBytesRequest(length=1), timeout=patient(10))

    issuer = Issuer()
    cluster.kms.create_issuer("ci", **issuer.settings(principal="spiffe://witness/service/ci-{sub}"))
    (cluster.folder / "token").write_text(issuer.token())
    login = Login([f"{cluster.host}:9203"], token_file=cluster.folder / "token")
    session = uuid4()
    options = {"require_authentication": True, "timeout": patient(30)}
    with (
        Client(Profile(ca=ca, login=login, timeout_s=patient(15))) as job,
        Client.from_profile(cluster.folder / "shop/profile.toml") as shop,
        ThreadPoolExecutor() as pool,
    ):
        assert shop.decrypt("first", job.encrypt("first", b"secret")).plaintext == b"secret"
        opening = pool.submit(shop.open_session, cluster.kms.principal, session=session, **options)
        joined = cluster.kms.join_session(session, initiator=shop.principal, **options)
        assert joined.fingerprint() == opening.result().fingerprint()
    shell.run("qkms cert revoke shop/shop.pem --yes")
    shell.wait_until("qkms --profile shop/profile.toml encrypt first --base64 < /dev/null", "was revoked")


def test_raft_refuses_a_member_with_a_classical_key(cluster):
    pair = sign_chain(cluster.root, Subject("spiffe://witness/node/east-1", "east-1"), [P256])
    context = tls.client_context([PemText(cluster.root.certificate_pem)], *map(PemText, pair))
    with socket.create_connection((cluster.host, 9101), patient(10)) as sock:
        handshake_over(sock, tls.Session(context))
        cluster.shell.wait_until(
            "grep -m1 'classical.*consensus' witness/west-1/server.log", "has a classical key"
        )


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # of PyKMIP
def test_classical_programs_use_their_own_ca(cluster, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    shell = cluster.shell
    cluster.permit("others", ["external:kmip/legacy", "external:encryptors/sae:*"], ("keys.*", "northbound.*"))
    shell.run(read_blocks(PAGE, ADMIT)[1].replace("example/", "witness/"))
    for name in ("west-a", "east-a"):
        shell.run(f"qkms cert issue sae {name} --ca witness/classical-ca")
    certificate, key, ca = cluster.locate("legacy")
    assert not any(presents_ml_dsa(Path(each)) for each in (certificate, ca))

    vault = hvac.Client(f"https://{cluster.host}:8200", token="", cert=(certificate, key), verify=ca)
    with closing(vault.adapter):
        assert vault.secrets.transit.encrypt_data("first", "aGk=")["data"]["ciphertext"]
    with ProxyKmipClient(cluster.host, 5696, certificate, key, ca, config_file=os.devnull) as kmip:
        assert kmip.create(enums.CryptographicAlgorithm.AES, 256)
    west = QKD014Client(f"{cluster.host}:9205", *cluster.locate("west-a"))
    east = QKD014Client(f"{cluster.host}:9215", *cluster.locate("east-a"))

    def draw():
        code, container = west.get_key("sae:east-a")
        if code != 200:
            raise NotYet(str(container))
        return container.keys[0]

    drawn = wait_for("a key", draw, 60, poll_s=0.5)
    assert east.get_key_with_key_IDs("sae:west-a", [drawn.key_id])[1].keys[0].key == drawn.key

    shell.run("qkms cert issue operator eve --ca witness/classical-ca", status=2)
    shell.run("qkms cert issue listener west-1 --ca witness/ca --host localhost", status=2)
    shell.run("qkms cert renew witness/west-1/classical.pem --ca witness/classical-ca --days 365")
    shell.wait_until_shown("qkms status", PAGE, "See what is still classical")
    shell.require_shown(PAGE, ADMIT)


def test_prometheus_reads_with_the_files_of_init(cluster):
    if (program := shutil.which("prometheus")) is None:
        pytest.skip("prometheus is missing; install it with `make test-tools`")
    home = cluster.folder / "witness"
    targets = json.dumps([f"{cluster.host}:{port}" for port in (9465, 9475, 9485)])
    text = (ROOT / "examples/monitoring/prometheus.yml").read_text().replace("15s", "2s")
    text = re.sub(r"targets: \[.*\]", f"targets: {targets}", text)
    assert '"10.0.0.' not in text
    (home / "prometheus.yml").write_text(text)
    shutil.copy(ROOT / "examples/monitoring/alerts.yml", home)
    options = [f"--config.file={home}/prometheus.yml", f"--storage.tsdb.path={home}/tsdb"]
    server = Process("prometheus", [program, *options, f"--web.listen-address={cluster.host}:9090"], home / "log")
    server.start()
    try:
        cluster.shell.wait_until(f"curl -s http://{cluster.host}:9090/api/v1/targets", '"health":"up"', 3)
    finally:
        server.kill()


def test_a_node_is_replaced_and_the_cluster_restored(cluster):
    """Ends the module's cluster."""
    shell = cluster.shell
    encrypted = cluster.kms.encrypt("first", b"secret")
    shell.run("qkms cert issue listener cloud-2 --ca witness/classical-ca --host 10.0.0.2")
    replace_while_joining(
        cluster,
        "qkms cluster replace cloud-1 cloud-2 --host 10.0.0.2",
        "new-host",
        "cloud-2",
        lambda _: shell.run("cp cloud-2/* new-host/cloud-2"),
    )
    assert is_all_ml_dsa(cluster.folder / "new-host/cloud-2/node.pem")
    shell.run("qkms cert intermediate east-1 --ca witness/ca")
    assert is_all_ml_dsa(cluster.folder / "witness/east-1/ca-chain.pem")

    replace_durably(cluster.folder / "passphrase", b"correct horse battery staple")
    shell.run("qkms backup save keys.backup --passphrase-file passphrase")
    shell.run("qkms backup check keys.backup --ca witness/ca/ca.pem")
    for name in [name for name in shell.servers if name != "."]:
        shell.servers.pop(name).kill()
    shell.run("qkms-node init --topology witness.toml --ca witness/ca --for-restore --dir restored")
    cluster.start("restored")
    shell.run("export QKMS_PROFILE=restored/operator/profile.toml")
    shell.run("qkms backup restore keys.backup --passphrase-file passphrase --timeout 2m")
    assert is_all_ml_dsa(cluster.folder / "restored/west-1/node.pem")
    with Client.from_profile(cluster.folder / "restored/operator/profile.toml") as kms:
        assert kms.decrypt("first", encrypted.ciphertext, timeout=patient(30)).plaintext == b"secret"


def enrol_again(cluster, add, node):
    """Types `qkms cluster add` and the printed command, in a folder with the request of an earlier attempt."""
    key, request = make_csr("example", node, P256)
    pending = _PendingRequest(str(uuid4()), node, request, key)
    replace_durably(cluster.folder / "example" / node / "join.json", msgspec.json.encode(pending))
    printed = "HOST:PORT"
    while "HOST:PORT" in printed:  # no node has reported its enrolment address in time
        printed = cluster.shell.run(add)
    shown = re.search(r"^ +(qkms-node join .*?)\nThe token: (\S+)", printed, re.DOTALL | re.MULTILINE)
    cluster.shell.run(shown[1], "example", f"{shown[2]}\n")


def test_a_running_cluster_moves_without_a_failed_call(tmp_path):
    create_classical, create, renew, add = read_blocks(PAGE, MOVE)
    owners = [tmp_path / "shop", *(tmp_path / "example" / name for name in (*NODES, "operator"))]

    def hand_out(name, folders):
        for folder in folders:
            replace_durably(folder / "ca.pem", (tmp_path / "example/ca-2" / name).read_bytes())

    with open_runbook_cluster(tmp_path) as cluster:
        shell = cluster.shell
        shutil.copytree(tmp_path / "example/operator", tmp_path / "left-behind")
        with traffic(tmp_path / "example/operator/profile.toml", "payments") as failed:
            shell.run(create_classical + create)
            hand_out("bundle.pem", [*owners, tmp_path / "left-behind"])
            shell.wait_until_shown("qkms status", PAGE, MOVE)
            shell.run(renew)
            hand_out("bundle.pem", owners[1:3])  # a changed file saves the signing nodes their minute's wait
            shell.wait_until("qkms cert list", r"/node/node-[12] .*ML-DSA only", 2)
            assert "keeps the key" in shell.run("qkms cert renew shop/shop.pem --ca example/ca-2", status=2)
            shell.run("qkms --profile shop/profile.toml cert renew --if-needed")
            enrol_again(cluster, add, "node-3")
            shell.wait_until("qkms cert list", "ML-DSA only", 4)
            hand_out("ca.pem", owners)
            shell.wait_until("qkms status", r"(?s)\A(?!.*classical).*can take 1 node failure")
            cluster.operator.rotate_key("payments")
        assert failed == []
        shell.run("qkms --profile shop/profile.toml keys get payments")
        shell.wait_until(
            "qkms --profile left-behind/profile.toml keys list --timeout 2", r"(?s)\A.*refuses the cert"
        )
