"""A node in this process that serves keys to encryptors over ETSI GS QKD 014 and SKIP."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from one_node.local_node import LocalNode, local_node
from qkms_chaos.workload.encryptors import Encryptor
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.waits import patient
from qkms_node.config.qkd import NorthboundSection
from qkms_node.config.sections import MetricsSection, Rule
from qkms_node.config.tls import ListenerSection
from qkms_qkd.http.tls import client_context

A = "sae:a"
B = "sae:b"
NODE = "node-1"
PAIRS = Rule(
    principals=("spiffe://qkms.dev/sae/*",),
    actions=("northbound.draw", "northbound.collect", "northbound.entropy"),
    keys=(f"saePairs/{A}/{B}",),
)


@dataclass
class ListenerProtocol:
    """A node and two encryptors."""

    node: LocalNode
    a: Encryptor
    b: Encryptor
    url: str
    skip_url: str
    metrics: str

    async def scrape(self) -> str:
        return (await asyncio.to_thread(httpx.get, f"http://{self.metrics}/metrics", timeout=patient(10))).text


SERVICES = Rule(principals=("spiffe://qkms.dev/service/*",), actions=("*",), keys=("*",))


@asynccontextmanager
async def serving(
    folder: Path, rules: tuple[Rule, ...] = (PAIRS, SERVICES), saes: tuple[str, ...] = (A, B), **fields: Any
) -> AsyncIterator[ListenerProtocol]:
    etsi014, skip, metrics = (f"127.0.0.1:{port}" for port in free_ports(3))
    section = NorthboundSection(
        saes=saes, etsi014=ListenerSection(listen=etsi014), skip=ListenerSection(listen=skip), **fields
    )
    counted = MetricsSection(listen=metrics)
    async with local_node(folder, rules, northbound=section, metrics=counted) as node:
        await node.node.wait_root()
        urls = {NODE: f"https://{etsi014}"}
        async with Encryptor(A, urls, node.authority) as a, Encryptor(B, urls, node.authority) as b:
            yield ListenerProtocol(node, a, b, urls[NODE], f"https://{skip}", metrics)


def http(encryptor: Encryptor) -> httpx.AsyncClient:
    return httpx.AsyncClient(verify=client_context(encryptor.files), trust_env=False, timeout=patient(5))
