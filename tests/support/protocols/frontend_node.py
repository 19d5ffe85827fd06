"""A real node in this process with every frontend, and clients of their protocols that call as BOB."""

import json
import ssl
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta

import grpc.aio
import httpx
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from one_node.local_node import ALICE, ANYTHING, BOB, LocalNode, local_node
from protocols.kmip_node import Kmip
from protocols.signed_by_aws import CALLER
from qkms_client import AsyncClient
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.qkd import NorthboundSection
from qkms_node.config.sections import EnrolSection, MetricsSection
from qkms_node.config.tls import IntegrationsSection, ListenerSection, XksSection

ACCESS_KEY = "A" * 20, "s" * 43


@dataclass
class FrontendNode:
    """`admin` calls as ALICE. `http` has BOB's certificate; `plain` has none."""

    node: LocalNode
    addresses: dict[str, str]
    admin: AsyncClient
    rpc: grpc.aio.Channel
    crypto: grpc.aio.Channel
    http: httpx.AsyncClient
    plain: httpx.AsyncClient
    kmip: Kmip
    token: str

    def url(self, listener, path):
        return f"https://{self.addresses[listener]}/{path}"

    async def vault(self, path, method="POST", by_token=False, **body):
        client, headers = (self.plain, {"X-Vault-Token": self.token}) if by_token else (self.http, {})
        return await client.request(method, self.url("vault", f"v1/{path}"), json=body or None, headers=headers)

    async def transit(self, path, **body):
        """The data of a request that must succeed."""
        response = await self.vault(f"transit/{path}", **body)
        assert response.status_code == 200, response.text
        return response.json()["data"]

    async def xks(self, path, **fields):
        url = self.url("xks", f"kms/xks/v1/{path}")
        body = json.dumps({"requestMetadata": CALLER, **fields})
        request = AWSRequest("POST", url, headers={"Content-Type": "application/json"}, data=body)
        SigV4Auth(Credentials(*ACCESS_KEY), "kms-xks-proxy", "eu-west-1").add_auth(request)
        return await self.plain.post(url, content=body, headers=dict(request.prepare().headers))

    def records(self):
        """The audit records of BOB's calls."""
        files = sorted((self.node.config.node.data_dir / "audit").glob("calls*"))
        lines = (line for path in files for line in path.read_bytes().splitlines() if BOB.uri.encode() in line)
        return [record for record in map(json.loads, lines) if record["principal"] == BOB.uri]


@asynccontextmanager
async def frontend_node(folder, rules=(ANYTHING,), **settings):
    names = "vault", "xks", "kmip", "etsi014", "skip", "metrics", "enrol"
    addresses = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
    listeners = {name: ListenerSection(listen=address) for name, address in addresses.items()}
    credentials = folder / "aws.toml"
    credentials.touch(0o600)
    credentials.write_text(
        f'[[credentials]]\naccess_key_id = "{ACCESS_KEY[0]}"\nsecret_access_key = "{ACCESS_KEY[1]}"\n'
        f'principal = "{BOB.uri}"\n'
    )
    xks = XksSection(listen=addresses["xks"], credentials_file=credentials)
    started = local_node(
        folder,
        rules,
        integrations=IntegrationsSection(vault=listeners["vault"], xks=xks, kmip=listeners["kmip"]),
        northbound=NorthboundSection(
            saes=("*",), sae_identity="san_uri", etsi014=listeners["etsi014"], skip=listeners["skip"]
        ),
        metrics=MetricsSection(listen="127.0.0.1:0", tls_listen=addresses["metrics"]),
        enrol=EnrolSection(listen=addresses["enrol"]),
        **settings,
    )
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        node = await enter(started)
        await node.node.wait_root()
        admin = await enter(AsyncClient(node.profile(ALICE)))
        issuer = await enter(AsyncClient(node.profile(BOB))) if settings.get("approvers") else admin
        bob = node.authority.issue(BOB)
        plain, certified = (ssl.create_default_context(cafile=bob.ca) for _ in range(2))
        certified.load_cert_chain(bob.certificate, bob.private_key)
        yield FrontendNode(
            node,
            addresses,
            admin,
            await enter(node.channel(BOB)),
            await enter(node.crypto_channel(BOB)),
            await enter(httpx.AsyncClient(verify=certified, timeout=patient(60), trust_env=False)),
            await enter(httpx.AsyncClient(verify=plain, timeout=patient(60), trust_env=False)),
            Kmip(node, int(addresses["kmip"].rpartition(":")[2]), admin),
            (await issuer.create_token(BOB.uri, ttl=timedelta(hours=1))).token,
        )
