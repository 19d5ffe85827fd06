"""The load generator for every server: prepared requests over TLS with the hybrid group, one per connection."""

import asyncio
import json
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any, cast

import httptools
import uvloop

from qkms.addresses import split_address
from qkms.tls import Context, Session, TlsError
from qkms_chaos.bench.measure.figures import Cost, latencies_of
from qkms_chaos.bench.measure.h2_client import Link
from qkms_chaos.bench.measure.machine import cpu_s, memory

WARM_UP_S = 0.3
TIMEOUT_S = 60.0

Request = tuple[bytes, bytes]
"""The encoded headers, and the body."""


class CallsRefused(Exception):
    """A benchmark's calls failed; the message says how."""

    code = "CALLS_REFUSED"


@dataclass(frozen=True)
class Endpoint:
    """A listener. `grpc`: HTTP/2 with gRPC's framing, otherwise HTTP/1.1. `pids`: whose CPU time counts."""

    address: str
    tls: Context
    pids: Sequence[int]
    grpc: bool = False

    def read_cpu_s(self) -> float:
        """The CPU time that the servers have used."""
        return sum(map(cpu_s, self.pids))

    def read_peak_bytes(self) -> int:
        """The sum of the servers' peaks of resident memory."""
        return sum(memory(pid).peak_bytes for pid in self.pids)


def post(address: str, token: str, path: str, body: object) -> Request:
    """Encodes a request to Vault's API."""
    content = json.dumps(body, separators=(",", ":")).encode()
    head = (
        f"POST /v1/{path} HTTP/1.1\r\nHost: {address}\r\nX-Vault-Token: {token}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(content)}\r\n\r\n"
    )
    return head.encode(), content


class Http1Link(asyncio.Protocol):
    """Like `h2_client.Link`, for HTTP/1.1."""

    def __init__(self, ended: Callable[[Http1Link, bool], None]) -> None:
        self.body_bytes = 0
        self._ended = ended
        self._parser = httptools.HttpResponseParser(self)
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def call(self, head: bytes, body: bytes) -> None:
        """Sends a request from `post`."""
        self.body_bytes = 0
        self._transport.write(head + body)

    def data_received(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def on_body(self, part: bytes) -> None:
        """Called by the parser."""
        self.body_bytes += len(part)

    def on_message_complete(self) -> None:
        """Called by the parser."""
        self._ended(self, self._parser.get_status_code() == 200)


class _Caller(asyncio.Protocol):
    """A TLS connection that sends its next request when a response has arrived. Also the transport of its link."""

    def __init__(self, run: _Run, requests: Iterator[Request]) -> None:
        self._run = run
        self._requests = requests
        endpoint = run.endpoint
        self._tls = Session(endpoint.tls, split_address(endpoint.address)[0])
        self._link = Link(self._ended, lambda: None) if endpoint.grpc else Http1Link(self._ended)
        self._transport: asyncio.Transport
        self.responded = False
        self._sent_s = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.data_received(b"")

    def connection_lost(self, exc: Exception | None) -> None:
        self._run.fail("the server closed a connection")

    def data_received(self, data: bytes) -> None:
        shaking_hands = not self._tls.established
        try:
            plaintext = self._tls.receive(data)
        except TlsError as error:
            self._run.fail(f"TLS failed: {error.reason}")
            return
        if shaking_hands:
            self._transport.write(self._tls.drain())
            if self._tls.established:
                self._run.group = self._tls.group
                self._link.connection_made(cast(Any, self))
                self._call()
        if plaintext:
            self._link.data_received(plaintext)

    def write(self, data: bytes) -> None:
        self._transport.write(self._tls.send(data))

    def _ended(self, link: Link | Http1Link, success: bool) -> None:
        run = self._run
        if not success or link.body_bytes < run.minimum_bytes:
            run.fail(f"a call failed, with a response of {link.body_bytes} bytes")
            return
        self.responded = True
        run.latencies_s.append(time.monotonic() - self._sent_s)
        if run.stopping:
            run.idle += 1
        else:
            self._call()

    def _call(self) -> None:
        self._sent_s = time.monotonic()
        self._link.call(*next(self._requests))


class _Run:
    def __init__(self, endpoint: Endpoint, minimum_bytes: int) -> None:
        self.endpoint = endpoint
        self.minimum_bytes = minimum_bytes
        self.latencies_s: list[float] = []
        self.idle = 0
        self.stopping = False
        self.group = self._failure = ""

    def fail(self, reason: str) -> None:
        self._failure = self._failure or reason

    async def measure(
        self, requests: Iterable[Iterator[Request]], seconds: float, connected: asyncio.Barrier | None = None
    ) -> Cost:
        loop = asyncio.get_running_loop()
        callers = []
        with ExitStack() as stack:
            for each in requests:
                address = split_address(self.endpoint.address)
                transport, caller = await loop.create_connection(partial(_Caller, self, each), *address)
                stack.callback(transport.abort)
                callers.append(caller)
            await self._wait(lambda: all(caller.responded for caller in callers))
            if connected is not None:
                await connected.wait()
            await asyncio.sleep(WARM_UP_S)
            endpoint = self.endpoint
            self.latencies_s = []
            begun = time.monotonic()
            used_s = endpoint.read_cpu_s()
            await asyncio.sleep(seconds)
            await self._wait(lambda: bool(self.latencies_s))
            elapsed_s = time.monotonic() - begun
            used_s = endpoint.read_cpu_s() - used_s
            count = len(self.latencies_s)
            p99_ms = latencies_of(self.latencies_s).p99_ms
            cost = Cost(count / elapsed_s, used_s / count * 1e6, self.group, p99_ms, endpoint.read_peak_bytes())
            self.stopping = True  # so that no work of this load falls into the next
            await self._wait(lambda: self.idle == len(callers))
        return cost

    async def _wait(self, reached: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not self._failure and not reached():
            if time.monotonic() > deadline:
                self.fail(f"no response within {TIMEOUT_S:g} s")
            await asyncio.sleep(0.01)
        if self._failure:
            raise CallsRefused(f"{self.endpoint.address}: {self._failure}")


def measure(
    endpoint: Endpoint, requests: Iterable[Iterator[Request]], seconds: float, minimum_bytes: int = 0
) -> Cost:
    """Opens a connection for each endless iterator of requests, warms up, and measures for `seconds`.

    Raises CallsRefused if any call fails, or has a response shorter than `minimum_bytes`.
    """
    return uvloop.run(_Run(endpoint, minimum_bytes).measure(requests, seconds))


def measure_together(
    endpoints: Iterable[Endpoint], requests: Sequence[Iterator[Request]], seconds: float, minimum_bytes: int = 0
) -> list[Cost]:
    """Like `measure`, at several listeners in the same seconds."""

    async def run() -> list[Cost]:
        runs = [_Run(endpoint, minimum_bytes) for endpoint in endpoints]
        connected = asyncio.Barrier(len(runs))
        return await asyncio.gather(*(each.measure(requests, seconds, connected) for each in runs))

    return uvloop.run(run())
