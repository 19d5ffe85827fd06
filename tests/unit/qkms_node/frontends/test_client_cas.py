"""Listeners with their own certificate, client CA and cipher suites, for clients whose PKI comes from openssl."""

import asyncio
import shutil
import ssl
import subprocess
from contextlib import asynccontextmanager

import httpx
import pytest
import tomli_w
from prometheus_client import generate_latest

from one_node.local_node import ALICE, local_node
from protocols.kmip_node import creation
from protocols.signed_by_aws import ask
from qkms.pki.development import Identity
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.access.policy import Call
from qkms_node.config.qkd import NorthboundSection
from qkms_node.config.sections import MetricsSection, Rule
from qkms_node.config.tls import IntegrationsSection, ListenerSection, XksSection
from qkms_node.frontends.kmip.names import Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, encode, structure

pytestmark = [pytest.mark.node, pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")]

NODE = Identity("node", "node-1").uri
OPERATOR = Identity("operator", "admin").uri
NAMES = {
    "server": ("kms.example", "IP:127.0.0.1"),
    "array": ("array-1", "DNS:array-1.example"),
    "node": ("node-1", f"URI:{NODE}"),
    "operator": ("operator admin", f"URI:{OPERATOR}"),
    "operator_cn": (OPERATOR.replace("/", "\\/"), "DNS:operator.example"),
}
RULES = (
    Rule(principals=("*", "*admin", "*/operator/*", NODE, OPERATOR), actions=("*",), keys=("*",)),
    Rule(principals=("external:*/array-1", "external:etsi014/*"), actions=("*",), keys=("*",)),
    Rule(principals=("external:vault/*",), actions=("auth.login",)),
)
KEY = "A" * 20, "s" * 43


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    """A folder with ca.pem, and NAME.pem and NAME.key for each of NAMES."""
    folder = tmp_path_factory.mktemp("vendor")

    def issue(name, subject, *options):
        key = "rsa:2048" if name == "server" else "ec -pkeyopt ec_paramgen_curve:P-256"
        command = f"openssl req -x509 -nodes -days 30 -newkey {key} -keyout {name}.key -out {name}.pem".split()
        subprocess.run(
            [*command, "-subj", f"/CN={subject}", *options], cwd=folder, check=True, capture_output=True
        )

    issue("ca", "Vendor CA", "-addext", "keyUsage=critical,keyCertSign")
    for name, (subject, alternative) in NAMES.items():
        extensions = ("-addext", f"subjectAltName={alternative}", "-addext", "basicConstraints=CA:FALSE")
        issue(name, subject, "-CA", "ca.pem", "-CAkey", "ca.key", *extensions)
    return folder


def own_tls(pki):
    return {"certificate": pki / "server.pem", "private_key": pki / "server.key", "client_ca": pki / "ca.pem"}


def address():
    return f"127.0.0.1:{free_ports(1)[0]}"


def context(pki, name=""):
    trusted = ssl.create_default_context(cafile=pki / "ca.pem")
    if name:
        trusted.load_cert_chain(pki / f"{name}.pem", pki / f"{name}.key")
    return trusted


async def request(listen, trusted, method, path, **options):
    async with httpx.AsyncClient(verify=trusted, timeout=patient(10), trust_env=False) as client:
        return await client.request(method, f"https://{listen}{path}", **options)


@asynccontextmanager
async def serving(folder, **sections):
    async with local_node(folder, RULES, admin=("*",), **sections) as node:
        await node.node.wait_root()
        yield node


async def test_another_ca_cannot_name_a_node_or_an_operator(tmp_path, pki):
    vault = ListenerSection(listen=address(), **own_tls(pki))
    async with serving(tmp_path, integrations=IntegrationsSection(vault=vault)) as node:
        for name in ("array", "node", "operator", "operator_cn"):
            status = 200 if name == "array" else 403
            by_certificate = await request(vault.listen, context(pki, name), "POST", "/v1/transit/random")
            login = (await request(vault.listen, context(pki, name), "POST", "/v1/auth/cert/login")).json()["auth"]
            token = {"X-Vault-Token": login["client_token"]}
            by_token = await request(vault.listen, context(pki), "POST", "/v1/transit/random", headers=token)
            assert (by_certificate.status_code, by_token.status_code) == (status, status), name
            principal = login["metadata"]["principal"]
            assert principal.startswith("external:vault/")
            assert node.node.base.guard.explain(Call(principal, "policies.set")).decision.allowed is (
                name == "array"
            )
        member = node.authority.issue(ALICE)
        trusted = context(pki)
        trusted.load_cert_chain(member.certificate, member.private_key)
        with pytest.raises(ssl.SSLError, match="unknown ca"):
            await request(vault.listen, trusted, "POST", "/v1/transit/random")
        scrape = generate_latest(node.node.base.metrics.registry).decode()
    for label in ("node", "ca", "vault", "vault_client_ca"):
        assert f'qkms_certificate_expiry_timestamp_seconds{{certificate="{label}",kme=""}}' in scrape


async def test_another_ca_names_only_its_own_encryptors(tmp_path, pki):
    etsi014 = ListenerSection(listen=address(), client_names=("array-*", "node-*"), **own_tls(pki))
    async with serving(tmp_path, northbound=NorthboundSection(saes=("*",), etsi014=etsi014)):
        for name, status in (("array", 200), ("node", 401), ("operator_cn", 401)):
            drawn = await request(etsi014.listen, context(pki, name), "GET", "/api/v1/keys/array-2/enc_keys")
            assert drawn.status_code == status, name


async def test_metrics_take_names_from_another_field(tmp_path, pki):
    fields = {"client_identity": "san_dns", "client_namespace": "monitoring", **own_tls(pki)}
    metrics = MetricsSection(listen="127.0.0.1:0", tls_listen=address(), **fields)
    async with serving(tmp_path, metrics=metrics):
        refused = await request(metrics.tls_listen, context(pki, "array"), "GET", "/metrics")
        assert "external:monitoring/array-1.example may not metrics.read" in refused.text
        nameless = await request(metrics.tls_listen, context(pki, "node"), "GET", "/metrics")
        assert (nameless.status_code, "san_dns" in nameless.text) == (403, True)


async def test_xks_requires_certificate_and_signature(tmp_path, pki):
    file = tmp_path / "aws.toml"
    file.touch(0o600)
    pair = {"access_key_id": KEY[0], "secret_access_key": KEY[1], "principal": "aws"}
    file.write_text(tomli_w.dumps({"credentials": [pair]}))
    xks = XksSection(listen=address(), credentials_file=file, client_names=("array-1",), **own_tls(pki))
    url = f"https://{xks.listen}/kms/xks/v1/health"
    async with serving(tmp_path, integrations=IntegrationsSection(xks=xks)):
        for name, key, status in (("array", KEY, 200), ("node", KEY, 401), ("array", (KEY[0], "wrong"), 401)):
            assert (await asyncio.to_thread(ask, url, key, context(pki, name)))[0] == status
        with pytest.raises(httpx.TransportError):
            await asyncio.to_thread(ask, url, KEY, context(pki))


@pytest.mark.parametrize("legacy", [True, False])
@pytest.mark.parametrize("cipher", ["AES128-SHA", "AES256-SHA256"])
async def test_legacy_cipher_suites_are_opt_in(tmp_path, pki, legacy, cipher):
    kmip = ListenerSection(listen=address(), legacy_ciphers=legacy, **own_tls(pki))
    old = context(pki, "array")
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    old.set_ciphers(cipher)
    async with serving(tmp_path, integrations=IntegrationsSection(kmip=kmip)):
        host, port = kmip.listen.split(":")
        if not legacy:
            with pytest.raises(ssl.SSLError, match="handshake failure"):
                await asyncio.open_connection(host, port, ssl=old)
            return
        reader, writer = await asyncio.open_connection(host, port, ssl=old)
        writer.write(kmip_message(creation()))
        head = await reader.readexactly(8)
        response = decode(head + await reader.readexactly(int.from_bytes(head[4:])))
        assert writer.get_extra_info("cipher")[0] == cipher
        assert response.get(Tag.BATCH_ITEM).read(Tag.RESULT_STATUS, Type.ENUMERATION) == 0
        writer.transport.abort()


def kmip_message(operation):
    number, *payload = operation
    numbers = [Item(tag, Type.INTEGER, 1) for tag in (Tag.PROTOCOL_VERSION_MAJOR, Tag.PROTOCOL_VERSION_MINOR)]
    header = structure(Tag.REQUEST_HEADER, [structure(Tag.PROTOCOL_VERSION, numbers)])
    asked = [Item(Tag.OPERATION, Type.ENUMERATION, number), structure(Tag.REQUEST_PAYLOAD, payload)]
    return encode(structure(Tag.REQUEST_MESSAGE, [header, structure(Tag.BATCH_ITEM, asked)]))


async def test_client_of_another_ca_needs_a_rule_to_log_in(tmp_path, pki):
    vault = ListenerSection(listen=address(), client_namespace="vendor", **own_tls(pki))
    async with serving(tmp_path, integrations=IntegrationsSection(vault=vault)):
        refused = await request(vault.listen, context(pki, "node"), "POST", "/v1/auth/cert/login")
        assert (refused.status_code, "may not auth.login" in refused.text) == (403, True)
