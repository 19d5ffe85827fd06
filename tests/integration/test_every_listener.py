"""One short pass through real processes: every listener of a node serves a client of its protocol.

This is the only cluster of real processes in `make test`.
"""

import os
import ssl
import tomllib
from base64 import b64decode, b64encode

import grpc
import httpx
import hvac
import pytest

from foreign_keys.issuers import PRINCIPAL, Issuer
from protocols import signed_by_aws
from protocols.pykmip import ProxyKmipClient, enums
from qkms.pki.development import Identity
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_client import Client, Grade, Login, Profile
from qkms_dev.cluster.frontends import write_endpoints_file
from qkms_dev.cluster.logins import list_login_addresses
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.listeners import list_listeners
from qkms_node.config.node import load

pytestmark = [pytest.mark.cluster, pytest.mark.filterwarnings("ignore::DeprecationWarning")]

NODE = "node-1"
KEY = "payments"
PLAINTEXT = b"attack at dawn"
SERVICE, OPERATOR = Identity("service", "payments"), Identity("operator", "admin")


class Clients:
    """A method for each listener, which checks a call to it at `address`."""

    def __init__(self, world):
        self.world = world
        self.authority = world.cluster.authority
        path = write_endpoints_file(world.cluster.layout, world.cluster.network, self.authority, world.operator)
        self.faces = tomllib.loads(path.read_text())
        self.listeners = dict(list_listeners(load(world.cluster.layout.config(NODE))))

    def raft(self, _):
        revision = self.world.payments.rotate_key(KEY).header.revision
        assert self.world.observer.wait_agreement().revision >= revision

    def rpc(self, address):
        self._check_grpc(address)

    def rpc_crypto(self, address):
        self._check_grpc(address)

    def enrol(self, address):
        issuer = Issuer()
        self.world.operator.create_issuer("ci", **issuer.settings())
        self.world.observer.wait_agreement()
        assert address in list_login_addresses(self.world.cluster)
        with Client(
            Profile(ca=self.authority.certificate_path, login=Login([address], token=issuer.token))
        ) as pod:
            assert pod.login(timeout=patient(15)).principal == PRINCIPAL

    def metrics(self, address):
        assert "qkms_" in self._get(f"http://{address}/metrics").text

    def metrics_tls(self, address):
        assert "qkms_" in self._get(f"https://{address}/metrics", OPERATOR).text

    def northbound_etsi014(self, address):
        keys = f"https://{address}/api/v1/keys"
        [drawn] = self._get(f"{keys}/sae:b/enc_keys", Identity("sae", "a")).json()["keys"]
        collected = self._get(f"{keys}/sae:a/dec_keys?key_ID={drawn['key_ID']}", Identity("sae", "b"))
        assert [each["key"] for each in collected.json()["keys"]] == [drawn["key"]]

    def northbound_skip(self, address):
        keys = f"https://{address}/key"
        drawn = self._get(f"{keys}?remoteSystemID=sae:b", Identity("sae", "a")).json()
        collected = self._get(f"{keys}/{drawn['keyId']}?remoteSystemID=sae:a", Identity("sae", "b"))
        assert collected.json()["key"] == drawn["key"]

    def integrations_vault(self, address):
        vault = self.faces["vault"]
        client = hvac.Client(f"https://{address}", vault["token"], verify=vault["ca"], timeout=patient(15))
        with client.adapter.session as session:
            session.trust_env = False
            transit = client.secrets.transit
            ciphertext = transit.encrypt_data(KEY, b64encode(PLAINTEXT).decode())["data"]["ciphertext"]
            assert b64decode(transit.decrypt_data(KEY, ciphertext)["data"]["plaintext"]) == PLAINTEXT

    def integrations_xks(self, address):
        xks = self.faces["xks"]

        def ask(operation, **fields):
            url = f"https://{address}{xks['path']}/keys/{KEY}/{operation}"
            key = (xks["access_key_id"], xks["secret_access_key"])
            status, response = signed_by_aws.ask(url, key, self._tls(), encryptionAlgorithm="AES_GCM", **fields)
            assert status == 200, response
            return response

        encrypted = ask("encrypt", plaintext=b64encode(PLAINTEXT).decode())
        assert b64decode(ask("decrypt", **encrypted)["plaintext"]) == PLAINTEXT

    def integrations_xks_ping(self, address):
        self._get(f"http://{address}/ping")

    def integrations_kmip(self, address):
        kmip = self.faces["kmip"]
        (host, port) = address.split(":")
        files = {"ca": kmip["ca"], "cert": kmip["certificate"], "key": kmip["private_key"]}
        with ProxyKmipClient(host, int(port), config_file=os.devnull, **files) as client:
            assert len(client.get(client.create(enums.CryptographicAlgorithm.AES, 256)).value) == 32

    def _check_grpc(self, address):
        files = self.authority.issue(SERVICE)
        pem = (file.read_bytes() for file in (files.ca, files.private_key, files.certificate))
        with grpc.secure_channel(address, grpc.ssl_channel_credentials(*pem)) as channel:
            request = crypto_pb2.EncryptRequest(name=f"keys/{KEY}", plaintext=PLAINTEXT)
            response = crypto_pb2_grpc.CryptoServiceStub(channel).Encrypt(request, timeout=patient(15))
        assert self.world.payments.decrypt(KEY, response.ciphertext).plaintext == PLAINTEXT

    def _tls(self, identity=None):
        context = ssl.create_default_context(cafile=self.authority.certificate_path)
        if identity:
            files = self.authority.issue(identity)
            context.load_cert_chain(files.certificate, files.private_key)
        return context

    def _get(self, url, identity=None):
        return httpx.get(url, verify=self._tls(identity), trust_env=False, timeout=patient(15)).raise_for_status()


CHECKS = {
    "raft.listen": Clients.raft,
    "rpc.listen": Clients.rpc,
    "rpc.crypto_listen": Clients.rpc_crypto,
    "enrol.listen": Clients.enrol,
    "metrics.listen": Clients.metrics,
    "metrics.tls_listen": Clients.metrics_tls,
    "northbound.etsi014.listen": Clients.northbound_etsi014,
    "northbound.skip.listen": Clients.northbound_skip,
    "integrations.vault.listen": Clients.integrations_vault,
    "integrations.xks.listen": Clients.integrations_xks,
    "integrations.xks.ping_listen": Clients.integrations_xks_ping,
    "integrations.kmip.listen": Clients.integrations_kmip,
}


@pytest.fixture(scope="module")
def clients(make_world):
    plain, secure, ping = (f"127.0.0.1:{port}" for port in free_ports(3))
    overrides = {
        NODE: {"metrics": {"listen": plain, "tls_listen": secure}, "integrations": {"xks": {"ping_listen": ping}}},
    }
    with make_world(overrides=overrides) as world:
        world.observer.wait_root(1, Grade.QKD_PQC)  # so the KMEs' listeners serve too
        world.payments.create_key(KEY)
        clients = Clients(world)
        world.observer.wait_agreement()
        yield clients


def test_every_configured_listener_has_a_check(clients):
    assert clients.listeners.keys() == CHECKS.keys()


@pytest.mark.parametrize("field", CHECKS)
def test_listener_serves(clients, field):
    CHECKS[field](clients, clients.listeners[field])
