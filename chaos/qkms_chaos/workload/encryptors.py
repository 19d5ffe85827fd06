"""Encryptors of a cluster: clients of the nodes' northbound listeners that know only ETSI GS QKD 014.

An encryptor knows nothing of the cluster. It sends each request once, to the given node, and returns the answer;
status 0 means that there was none.
"""

import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal
from urllib.parse import quote

import httpx

from qkms.pki.development import DevelopmentPki, Identity
from qkms_client import Rule
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.waits import patient
from qkms_dev.cluster.world import World
from qkms_qkd.http.tls import TlsFiles, client_context

TIMEOUT_S = 15.0
POLICY = "encryptors"
NorthboundProtocol = Literal["etsi014", "skip"]


def northbound_urls(cluster: Cluster, protocol: NorthboundProtocol = "etsi014") -> dict[str, str]:
    """The northbound URL of each node."""
    nodes = {node: cluster.layout.node_ports[node] for node in cluster.layout.serving_nodes}
    ports = {node: own.northbound if protocol == "etsi014" else own.northbound_skip for node, own in nodes.items()}
    return {node: f"https://{cluster.network.host(node)}:{port}" for node, port in ports.items()}


def allow(world: World, name: str, rules: Sequence[Rule], *saes: str) -> None:
    """Grants the rules to these encryptors through a policy and a role called `name`."""
    world.operator.create_policy(name, rules)
    world.operator.create_role(name, principals=[identity(sae).uri for sae in saes], policies=[name])


def identity(sae: str) -> Identity:
    """The certificate identity of an SAE id such as "sae:a"."""
    return Identity("sae", sae.removeprefix("sae:"))


def encryptor_of(world: World, sae: str) -> Encryptor:
    """An SAE that can use every node of a cluster."""
    return Encryptor(sae, northbound_urls(world.cluster), world.cluster.authority)


@dataclass(frozen=True, repr=False)
class KeyDelivery:
    """An answer: status, the stable code or message of a refusal, and keys by key_ID."""

    status: int
    reason: str
    keys: dict[str, bytes]
    body: Any = None

    def __repr__(self) -> str:
        return f"Answer({self.status}, {self.reason!r}, {len(self.keys)} keys)"


class Encryptor:
    """One SAE with its certificate and the nodes' URLs. A context manager for use in one event loop."""

    def __init__(self, sae: str, urls: Mapping[str, str], authority: DevelopmentPki) -> None:
        self.sae = sae
        self._urls = urls
        files = authority.issue(identity(sae))
        self.files = TlsFiles(files.ca, files.certificate, files.private_key)
        self._http = httpx.AsyncClient(verify=client_context(self.files), trust_env=False)

    async def __aenter__(self) -> Encryptor:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._http.aclose()

    async def draw(self, node: str, slave: str, *, patience_s: float | None = None, **body: object) -> KeyDelivery:
        """Requests keys (enc_keys) as master."""
        return await self.ask("POST", node, slave, "enc_keys", body, patience_s)

    async def collect(self, node: str, master: str, *key_ids: str, patience_s: float | None = None) -> KeyDelivery:
        """Requests keys by id (dec_keys) as slave."""
        asked = {"key_IDs": [{"key_ID": key_id} for key_id in key_ids]}
        return await self.ask("POST", node, master, "dec_keys", asked, patience_s)

    async def status(self, node: str, slave: str) -> KeyDelivery:
        """Requests the status of the pair."""
        return await self.ask("GET", node, slave, "status")

    async def ask(
        self,
        method: str,
        node: str,
        sae: str,
        operation: str,
        body: object = None,
        patience_s: float | None = None,
    ) -> KeyDelivery:
        """Sends one request without retrying, and hangs up if the answer takes longer than `patience_s`.

        By default it waits as long as a busy node may take.
        """
        url = f"{self._urls[node]}/api/v1/keys/{quote(sae, safe='')}/{operation}"
        try:
            allowed = patient(TIMEOUT_S)
            timeout = httpx.Timeout(allowed, read=allowed if patience_s is None else patience_s)
            answer = await self._http.request(method, url, json=body, timeout=timeout)
        except httpx.HTTPError as error:
            return KeyDelivery(0, type(error).__name__, {})
        if not answer.content:
            return KeyDelivery(answer.status_code, "", {})
        document = answer.json()
        if answer.status_code != 200:
            codes = [detail["code"] for detail in document["details"]]
            return KeyDelivery(answer.status_code, codes[0] if codes else document["message"], {}, document)
        keys = {key["key_ID"]: base64.b64decode(key["key"]) for key in document.get("keys", [])}
        return KeyDelivery(200, "", keys, document)
