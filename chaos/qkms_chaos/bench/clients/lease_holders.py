"""Simulates services that hold a leased key: they have real connections with mutual TLS, and make real renewals.

Like the SDK, each keeps one connection to `rpc.listen` and one to `rpc.crypto_listen`.
"""

import asyncio
import random
import time
from collections.abc import Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection as Pipe

import uvloop

from qkms.addresses import split_address
from qkms.v1 import crypto_pb2 as pb
from qkms_chaos.bench.measure.h2_client import Link, headers, tls_of
from qkms_client import Profile
from qkms_node.frontends.descriptors import raise_limit

AT_ONCE = 16
"""Connections that are being established at the same time."""


@dataclass(frozen=True)
class Node:
    """The addresses of a node's two listeners."""

    usual: str
    crypto: str


@dataclass(frozen=True)
class HolderSettings:
    """What one process simulates: `count` services, spread over `nodes`, which renew a key every `period_s`."""

    count: int
    nodes: Sequence[Node]
    profile: Profile
    key: str
    period_s: float


@dataclass
class Tally:
    """Answers that were successes, all other answers, and lost connections."""

    renewed: int = 0
    refused: int = 0
    lost: int = 0

    def ended(self, _: Link, success: bool) -> None:
        """Counts an answer."""
        self.renewed += success
        self.refused += not success

    def closed(self) -> None:
        """Counts a lost connection."""
        self.lost += 1


def simulate(plan: HolderSettings, pipe: Pipe) -> None:
    """Runs in its own process: sends a Tally when all are connected, and another after the renewals.

    In between, it waits for the number of seconds for which they renew.
    """
    raise_limit()
    uvloop.run(_simulate(plan, pipe))


async def _simulate(plan: HolderSettings, pipe: Pipe) -> None:
    loop = asyncio.get_running_loop()
    tally = Tally()
    free = asyncio.Semaphore(AT_ONCE)
    tls = tls_of(plan.profile)

    async def connected(address: str) -> Link:
        host, port = split_address(address)
        async with free:
            _, link = await loop.create_connection(lambda: Link(tally.ended, tally.closed), host, port, ssl=tls)
        return link

    async def service(number: int) -> Link:
        node = plan.nodes[number % len(plan.nodes)]
        await connected(node.usual)
        return await connected(node.crypto)

    links = await asyncio.gather(*map(service, range(plan.count)))
    pipe.send(tally)
    seconds: float = await asyncio.to_thread(pipe.recv)
    head = headers("CryptoService/LeaseKey")
    body = pb.LeaseKeyRequest(name=f"keys/{plan.key}", version=1, held=True).SerializeToString()
    end = time.monotonic() + seconds

    async def renewing(link: Link) -> None:
        await asyncio.sleep(random.random() * plan.period_s)  # noqa: S311  # only spreads the load
        while time.monotonic() < end:
            link.call(head, body)
            await asyncio.sleep(plan.period_s)

    renewals = [asyncio.ensure_future(renewing(link)) for link in links]
    await asyncio.sleep(seconds)
    for renewal in renewals:
        renewal.cancel()
    pipe.send(tally)
