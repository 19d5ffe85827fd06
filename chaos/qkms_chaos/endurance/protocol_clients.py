"""Clients of the listeners beside gRPC. Each request has its own connection, to any node that serves keys."""

import asyncio
import hashlib
import hmac
import json
import random
import ssl
from base64 import b64encode
from datetime import UTC, datetime
from typing import Any
from uuid import uuid4

import httpx

from qkms.addresses import split_address
from qkms.pki.development import Identity, Material
from qkms_chaos.endurance.deployment import KEY, Deployment
from qkms_chaos.endurance.outcomes import LIMIT_S, Activity, Refused, WrongResponse, require_equal
from qkms_dev.cluster.config import ENCRYPTORS, OPERATOR_IDENTITY
from qkms_dev.cluster.frontends import KMIP_CLIENT
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, encode, structure

PLAINTEXT = b64encode(b"an ordinary record").decode()


class ProtocolClients:
    """Clients of Vault's API, XKS, KMIP, ETSI GS QKD 014, SKIP, the metrics and the probes."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        self._deployment = deployment
        self._rng = rng
        issue = deployment.world.cluster.authority.issue
        self._tls = {each: build_context(issue(each)) for each in (OPERATOR_IDENTITY, KMIP_CLIENT, *ENCRYPTORS)}

    def list_activities(self) -> list[Activity]:
        """Returns the activities, which run side by side."""
        return [
            Activity(self._use_vault, 0.3),
            Activity(self._use_xks, 0.3),
            Activity(self._use_kmip, 0.3),
            Activity(self._use_etsi014, 1.0, adds_state=True),
            Activity(self._use_skip, 1.0, adds_state=True),
            Activity(self._scrape, 1.0),
        ]

    async def _use_vault(self) -> None:
        url = f"https://{self._choose('integrations.vault.listen')}/v1/transit"
        headers = {"X-Vault-Token": self._deployment.credentials["vault"]["token"]}
        encrypted = await self._send(f"{url}/encrypt/{KEY}", headers=headers, json={"plaintext": PLAINTEXT})
        body = {"ciphertext": encrypted.json()["data"]["ciphertext"]}
        decrypted = await self._send(f"{url}/decrypt/{KEY}", headers=headers, json=body)
        require_equal(decrypted.json()["data"]["plaintext"], PLAINTEXT)

    async def _use_xks(self) -> None:
        credentials = self._deployment.credentials["xks"]
        host = self._choose("integrations.xks.listen")
        path = f"{credentials['path']}/keys/{KEY}/encrypt"
        metadata = {
            "awsPrincipalArn": "arn:aws:iam::123456789012:role/endurance",
            "kmsKeyArn": "arn:aws:kms:eu-west-1:123456789012:key/1",
            "kmsOperation": "Encrypt",
            "kmsRequestId": str(uuid4()),
        }
        body = json.dumps({"requestMetadata": metadata, "encryptionAlgorithm": "AES_GCM", "plaintext": PLAINTEXT})
        await self._send(
            f"https://{host}{path}", headers=_sign_for_aws(credentials, host, path, body), content=body
        )

    async def _use_kmip(self) -> None:
        address = split_address(self._choose("integrations.kmip.listen"))
        reader, writer = await asyncio.open_connection(*address, ssl=self._tls[KMIP_CLIENT])
        try:
            writer.write(_encode_locate())
            head = await reader.readexactly(8)
            response = decode(head + await reader.readexactly(int.from_bytes(head[4:])))
        finally:
            writer.transport.abort()
        [item] = response.all(Tag.BATCH_ITEM)
        if reason := item.read(Tag.RESULT_REASON, Type.ENUMERATION):
            raise Refused(f"KMIP reason {reason}")

    async def _use_etsi014(self) -> None:
        west, east = (f"https://{each}/api/v1/keys" for each in self._list("northbound.etsi014.listen"))
        [drawn] = (await self._send(f"{west}/sae:b/enc_keys", ENCRYPTORS[0])).json()["keys"]
        collected = await self._send(f"{east}/sae:a/dec_keys?key_ID={drawn['key_ID']}", ENCRYPTORS[1])
        require_equal(collected.json()["keys"][0]["key"], drawn["key"])

    async def _use_skip(self) -> None:
        west, east = (f"https://{each}/key" for each in self._list("northbound.skip.listen"))
        drawn = (await self._send(f"{east}?remoteSystemID=sae:a", ENCRYPTORS[1])).json()
        collected = await self._send(f"{west}/{drawn['keyId']}?remoteSystemID=sae:b", ENCRYPTORS[0])
        require_equal(collected.json()["key"], drawn["key"])

    async def _scrape(self) -> None:
        await self._send(f"https://{self._choose('metrics.tls_listen')}/metrics")
        await self._send(f"http://{self._choose('metrics.listen')}/health/read")
        await self._send(f"http://{self._choose('--probe-listen')}/health/live")
        await self._send(f"http://{self._choose('integrations.xks.ping_listen')}/ping")

    def _list(self, listener: str) -> list[str]:
        return [self._deployment.listeners[node][listener] for node in self._deployment.layout.serving_nodes]

    def _choose(self, listener: str) -> str:
        return self._rng.choice(self._list(listener))

    async def _send(self, url: str, caller: Identity = OPERATOR_IDENTITY, **post: Any) -> httpx.Response:
        async with httpx.AsyncClient(verify=self._tls[caller], timeout=LIMIT_S, trust_env=False) as http:
            response = await http.request("POST" if post else "GET", url, **post)
        # SKIP prescribes the status 500 whenever no key is available.
        is_skip_refusal = response.url.path.startswith("/key") and "INTERNAL" not in response.text
        if response.status_code == httpx.codes.INTERNAL_SERVER_ERROR and not is_skip_refusal:
            raise WrongResponse(f"HTTP 500: {response.text}")
        if not response.is_success:
            raise Refused(f"HTTP {response.status_code}")
        return response


def build_context(files: Material) -> ssl.SSLContext:
    """Returns a client's TLS context with this certificate."""
    context = ssl.create_default_context(cafile=files.ca)
    context.load_cert_chain(files.certificate, files.private_key)
    return context


def _encode_locate() -> bytes:
    version = Item(Tag.PROTOCOL_VERSION_MAJOR, Type.INTEGER, 1), Item(Tag.PROTOCOL_VERSION_MINOR, Type.INTEGER, 2)
    header = structure(Tag.PROTOCOL_VERSION, version), Item(Tag.BATCH_COUNT, Type.INTEGER, 1)
    item = Item(Tag.OPERATION, Type.ENUMERATION, Operation.LOCATE), structure(Tag.REQUEST_PAYLOAD, ())
    parts = structure(Tag.REQUEST_HEADER, header), structure(Tag.BATCH_ITEM, item)
    return encode(structure(Tag.REQUEST_MESSAGE, parts))


def _sign_for_aws(credentials: dict[str, str], host: str, path: str, body: str) -> dict[str, str]:
    """Returns the headers of Signature Version 4. botocore is a dependency of the tests only."""
    now = f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    scope = f"{now[:8]}/eu-west-1/kms-xks-proxy/aws4_request"
    digest = hashlib.sha256(body.encode()).hexdigest()
    request = f"POST\n{path}\n\nhost:{host}\nx-amz-date:{now}\n\nhost;x-amz-date\n{digest}"
    text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
    key = f"AWS4{credentials['secret_access_key']}".encode()
    for part in (*scope.split("/"), text):
        key = hmac.digest(key, part.encode(), "sha256")
    signed = f"Credential={credentials['access_key_id']}/{scope}, SignedHeaders=host;x-amz-date"
    return {"X-Amz-Date": now, "Authorization": f"AWS4-HMAC-SHA256 {signed}, Signature={key.hex()}"}
