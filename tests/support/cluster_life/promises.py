"""What must hold after every stage of the cluster's life. A new protection adds its check to `check`.

- Every ciphertext decrypts, revoked certificates are refused, and one operator alone gets no plaintext.
- Every node but the witness serves every listener, and the present shares open a new backup.
- The root and the primary versions of the services' keys have grade QKD+PQC, and the status is OK.
"""

import base64
import json
import os
import re
import ssl
from contextlib import contextmanager

import grpc
import httpx
import pytest
from cryptography import x509

from protocols.pykmip import ProxyKmipClient, enums
from qkms.pki.algorithms import has_ml_dsa_key
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from sdk_programs.attached_service import KEY, LEASED

GRPC_PORTS = (9201, 9204)


def check(cluster):
    """Fails unless the cluster has all its data and protections. It repairs nothing."""
    _require_ok(cluster)
    cluster.service.wait_until_served()
    encrypt_more(cluster, cluster.serving[0])
    for node in cluster.serving:
        for port in GRPC_PORTS:
            _check_keys(cluster, node, port)
        _check_vault(cluster, node)
        _check_kmip(cluster, node)
        with _connect(cluster, node, 9203, "shop") as enrolment:
            grpc.channel_ready_future(enrolment).result(patient(10))
    for node in cluster.nodes:
        assert "qkms_raft" in _call_https(cluster, node, "prometheus", "9465/metrics").text
        chain = cluster.hosts.locate_data(cluster.nodes[node]) / node / "node.pem"
        assert all(map(has_ml_dsa_key, x509.load_pem_x509_certificates(chain.read_bytes())))
    _check_administrator(cluster)
    _check_backups(cluster)
    _check_grades(cluster)
    _check_watch(cluster)
    _require_ok(cluster)


def encrypt_more(cluster, node):
    """Adds a ciphertext of each key's primary version to those that must always decrypt."""
    plaintext = f"record {len(cluster.ciphertexts)}".encode()
    with _connect(cluster, node, GRPC_PORTS[0], "shop") as channel:
        for key in (KEY, LEASED):
            request = crypto_pb2.EncryptRequest(name=f"keys/{key}", plaintext=plaintext)
            response = crypto_pb2_grpc.CryptoServiceStub(channel).Encrypt(request, timeout=patient(10))
            cluster.ciphertexts[key, plaintext] = response.ciphertext


def _check_administrator(cluster):
    """Even the administrator decrypts only with an approval."""
    encrypt = f"echo text | qkms --profile shop/profile.toml encrypt {KEY}"
    cluster.shell.run_approved(f"{encrypt} | qkms decrypt {KEY}", "decrypt")


def _check_watch(cluster):
    key = f"watched-{len(cluster.ciphertexts)}"
    cluster.shell.run(f"qkms --profile shop/profile.toml keys create {key}")
    cluster.service.wait_for_event("KEY_CREATED", f"keys/{key}")


def _require_ok(cluster):
    command = "qkms status --check"
    if "west-2" in cluster.nodes:  # `lose_site` needs a site with half of the voters
        cluster.shell.wait_until("qkms status", r"sites-unbalanced.*site west has 2 of the 4 voters")
        command += " --ignore sites-unbalanced"
    cluster.shell.wait_until(command, r"^OK: .*can take 1 node failure")


def _locate_pair(cluster, owner):
    folder = cluster.folder / owner
    return folder / f"{folder.name}.pem", folder / f"{folder.name}.key"


@contextmanager
def _connect(cluster, node, port, owner):
    """Reaches exactly one listener, whereas the SDK would fail over."""
    certificate, key = (path.read_bytes() for path in _locate_pair(cluster, owner))
    credentials = grpc.ssl_channel_credentials((cluster.folder / "shop/ca.pem").read_bytes(), key, certificate)
    options = [("grpc.enable_http_proxy", 0)]
    with grpc.secure_channel(f"{cluster.address(node)}:{port}", credentials, options) as channel:
        yield channel


def _check_keys(cluster, node, port):
    def decrypt(owner, key, ciphertext):
        with _connect(cluster, node, port, owner) as channel:
            request = crypto_pb2.DecryptRequest(name=f"keys/{key}", ciphertext=ciphertext)
            return crypto_pb2_grpc.CryptoServiceStub(channel).Decrypt(request, timeout=patient(10)).plaintext

    for (key, plaintext), ciphertext in cluster.ciphertexts.items():
        assert decrypt("shop", key, ciphertext) == plaintext
    for owner, refusal in {"alice": "qkms approve", **cluster.excluded}.items():
        with pytest.raises(grpc.RpcError, match=refusal):  # noqa: PT012
            decrypt(owner, key, ciphertext)
            pytest.fail(f"{owner} can decrypt at port {port} of {node}")


def _call_https(cluster, node, owner, path, body=None):
    context = ssl.create_default_context(cafile=cluster.folder / owner / "ca.pem")
    context.load_cert_chain(*_locate_pair(cluster, owner))
    with httpx.Client(verify=context, trust_env=False, timeout=patient(10)) as client:
        url = f"https://{cluster.address(node)}:{path}"
        return client.request("POST" if body else "GET", url, json=body).raise_for_status()


def _check_vault(cluster, node):
    def call(operation, body, owner="legacy"):
        return _call_https(cluster, node, owner, f"8200/v1/transit/{operation}/first", body).json()["data"]

    plaintext = base64.b64encode(b"through Vault").decode()
    cluster.transit.append(call("encrypt", {"plaintext": plaintext})["ciphertext"])
    for ciphertext in cluster.transit:
        assert call("decrypt", {"ciphertext": ciphertext})["plaintext"] == plaintext
    with pytest.raises(httpx.HTTPError):
        call("decrypt", {"ciphertext": ciphertext}, "thieves/legacy")


def _check_kmip(cluster, node):
    def connect(owner):
        files = map(str, (*_locate_pair(cluster, owner), cluster.folder / "legacy/ca.pem"))
        return ProxyKmipClient(cluster.address(node), 5696, *files, config_file=os.devnull)

    with connect("legacy") as kmip:
        created = kmip.create(enums.CryptographicAlgorithm.AES, 256)
        cluster.objects[created] = kmip.get(created).value
        assert {each: kmip.get(each).value for each in cluster.objects} == cluster.objects
    with pytest.raises(Exception, match="revoked"), connect("thieves/legacy") as thief:
        thief.get(created)


def _check_backups(cluster):
    shell = cluster.shell

    def open_scheduled():
        """A new root, CA or set of shares gets its full backup only after some seconds."""
        try:
            for node in cluster.serving:
                report = _check_folder(cluster, node)
            [newest] = re.findall(r"(?s): current\n.*?restore from: /mnt/backups/(\S+)", report)
            shell.run(f"qkms backup verify {cluster.backups / newest}", typed=cluster.shares)
        except AssertionError as error:
            raise NotYet(str(error)) from None

    wait_for("a scheduled backup that the shares open", open_scheduled, 30)
    shell.run("mkdir -p var && rm -f var/keys.backup*")
    cluster.follow("backup", "Save a backup")
    cluster.follow("backup", "Check a backup", typed=cluster.shares)
    if cluster.old_shares:
        with pytest.raises(AssertionError, match=r"\bset\b"):
            shell.run("qkms backup verify var/keys.backup", typed=cluster.old_shares)


def _check_folder(cluster, node):
    names = {"node-1": node}
    if cluster.retired_ca:
        (cluster.locate_home(node) / "retired.pem").write_text(cluster.retired_ca)
        cluster.type_at(node, "sudo install -m 644 retired.pem /etc/qkms")
        names["node-1/ca.pem"] = "retired.pem"
    return cluster.type_at(node, *cluster.read("backup", "Check a folder", names))


def _check_grades(cluster):
    def list_active(command):
        rows = json.loads(cluster.shell.run(f"qkms {command} --json 2> /dev/null"))
        return [row["grade"] for row in rows if row["state"] == "ACTIVE"]

    assert list_active("root show") == ["QKD_PQC"]
    for key in ("first", KEY, LEASED):
        assert list_active(f"keys versions {key}") == ["QKD_PQC"], key
