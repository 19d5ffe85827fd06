"""A node in this process that serves Vault's API with logins and tokens."""

import ssl
from contextlib import asynccontextmanager

import httpx

from basics.eventually import eventually
from one_node.local_node import ALICE, BOB, local_node
from qkms.pki.development import Identity
from qkms_client import AsyncClient
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule
from qkms_node.config.tls import IntegrationsSection, ListenerSection
from qkms_node.ledger.members.cluster_version import SUPPORTED, cluster_version

CAROL = Identity("service", "carol")
RULES = (
    Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),
    Rule(principals=(CAROL.uri,), actions=("tokens.revoke",)),
    Rule(principals=("*", "external:*"), actions=("crypto.random",)),
    Rule(principals=("external:*",), actions=("auth.login",)),
)
LOGIN, LOOKUP, RENEW, REVOKE = (
    "auth/cert/login",
    *(f"auth/token/{verb}-self" for verb in ("lookup", "renew", "revoke")),
)
USE = "transit/random/8"


class Vault:
    """A node, its operator ALICE as `sdk`, and a client of its Vault listener without a certificate."""

    def __init__(self, node, port, sdk):
        self.node = node
        self.port = port
        self.sdk = sdk
        self.plain = self.connect()

    def connect(self, material=None):
        context = ssl.create_default_context(cafile=self.node.authority.certificate_path)
        if material is not None:
            context.load_cert_chain(material.certificate, material.private_key)
        url = f"https://127.0.0.1:{self.port}/v1/"
        return httpx.AsyncClient(base_url=url, verify=context, trust_env=False, timeout=patient(15))

    async def post(self, path, token, **body):
        return await self.plain.post(path, headers={"X-Vault-Token": token}, json=body)

    async def status(self, path, token):
        return (await self.post(path, token)).status_code

    async def renew(self, token, **body):
        return (await self.post(RENEW, token, **body)).json()["auth"]["lease_duration"]

    async def log_in(self, material=None):
        async with self.connect(material or self.node.authority.issue(BOB)) as client:
            return (await client.post(LOGIN)).json()["auth"]

    async def wait_refused(self, token):
        async def is_refused():
            return await self.status(USE, token) == 403

        await eventually(is_refused)

    def used(self):
        return {use.what: use.used for use in self.node.node.base.capacity.uses()}


@asynccontextmanager
async def vault_node(folder, version=SUPPORTED, limits=None, **listener):
    [port] = free_ports(1)
    section = IntegrationsSection(vault=ListenerSection(listen=f"127.0.0.1:{port}", **listener))
    async with (
        local_node(folder, RULES, integrations=section, limits=limits) as node,
        AsyncClient(node.profile()) as sdk,
    ):
        await node.node.wait_root()
        assert await node.node.base.store.wait_for(lambda state: cluster_version(state) == version, patient(5))
        vault = Vault(node, port, sdk)
        async with vault.plain:
            yield vault
