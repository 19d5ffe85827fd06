"""Ordinary mishaps: processes that stand still, calls that expire, and connections that are never finished."""

import asyncio
import random
import socket
import ssl
import struct
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import grpc

from qkms.addresses import split_address
from qkms.v1 import crypto_pb2, crypto_pb2_grpc
from qkms_chaos.endurance.deployment import FEW_DESCRIPTORS, KEY, Deployment
from qkms_chaos.endurance.outcomes import Activity
from qkms_chaos.endurance.protocol_clients import build_context
from qkms_dev.cluster.process import Process, ProcessDied

LONGEST_PAUSE_S = 3.0
SHORT_PAUSE_S = 0.04
BURST = FEW_DESCRIPTORS * 3 // 10
"""This many idle connections make the first node evict some, at any of its listeners."""
_REQUEST = crypto_pb2.EncryptRequest(name=f"keys/{KEY}", plaintext=b"an ordinary record")
_BEGINNINGS = (
    b"",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0\0\0\x20\1\4\0\0\0\1",
    b"POST /v1/transit/encrypt/a HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n{",
    b"\x42\x00\x78\x01\0\0\1\0\x42",
)
"""Requests of HTTP/2, HTTP/1.1 and KMIP that break off."""


class Mishaps:
    """Causes mishaps at random members of the deployment."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        self._deployment = deployment
        self._rng = rng
        self._paused: set[Process] = set()
        files = deployment.world.cluster.operator
        self._tls = build_context(files)
        self._tls.set_alpn_protocols(["h2", "http/1.1"])
        self._credentials = grpc.ssl_channel_credentials(
            files.ca.read_bytes(), files.private_key.read_bytes(), files.certificate.read_bytes()
        )
        self._addresses = [address for own in deployment.listeners.values() for address in own.values()]

    def list_activities(self) -> list[Activity]:
        """Returns the activities, which run side by side."""
        return [
            Activity(self._stand_still, 3.0),
            *[Activity(self._let_calls_expire, 0.1)] * 2,
            *[Activity(self._call_once, 0.1)] * 2,
            *[Activity(self._break_off, 0.1)] * 3,
            Activity(self._open_burst, 3.0),
        ]

    async def _stand_still(self) -> None:
        await self._pause(self._rng.choice(self._deployment.processes), self._rng.uniform(0, LONGEST_PAUSE_S))

    async def _let_calls_expire(self) -> None:
        """Pauses a node briefly, so that some calls expire just as it accepts them."""
        node = self._rng.choice(self._deployment.layout.serving_nodes)
        async with self._connect(node) as stub:
            await stub.Encrypt(_REQUEST)
            pause = self._pause(self._deployment.world.cluster.nodes[node], SHORT_PAUSE_S)
            calls = [stub.Encrypt(_REQUEST, timeout=self._rng.uniform(0.001, 0.05)) for _ in range(8)]
            await pause
            for call in calls:
                if await call.code() not in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED):
                    await call

    async def _call_once(self) -> None:
        async with self._connect(self._rng.choice(self._deployment.layout.serving_nodes)) as stub:
            await stub.Encrypt(_REQUEST)

    async def _break_off(self) -> None:
        """Sends a part of a handshake, or a whole handshake and a part of a request."""
        incoming = ssl.MemoryBIO()
        outgoing = ssl.MemoryBIO()
        address = self._rng.choice(self._addresses)
        session = self._tls.wrap_bio(incoming, outgoing, server_hostname=split_address(address)[0])
        loop = asyncio.get_running_loop()
        remaining = self._rng.randrange(3_000)
        async with self._open_socket(address) as sock:
            with suppress(OSError):  # the listener may refuse this at any point
                async with asyncio.timeout(self._rng.choice([0.01, 0.1, 0.5] * 20 + [12.0])):
                    while True:
                        with suppress(ssl.SSLWantReadError):
                            session.do_handshake()
                            session.write(self._rng.choice(_BEGINNINGS))
                        part = outgoing.read()[:remaining]
                        remaining -= len(part)
                        await loop.sock_sendall(sock, part)
                        if not incoming.write(await loop.sock_recv(sock, 65_536)):
                            return

    async def _open_burst(self) -> None:
        listeners = self._deployment.listeners[self._deployment.layout.nodes[0]]
        address = listeners[self._rng.choice(["rpc.listen", self._rng.choice(list(listeners))])]
        async with AsyncExitStack() as stack:
            for _ in range(BURST):
                await stack.enter_async_context(self._open_socket(address))
            await asyncio.sleep(1.0)

    async def _pause(self, process: Process, seconds: float) -> None:
        if process in self._paused:
            return
        self._paused.add(process)
        with suppress(ProcessDied):  # the run reports that
            try:
                process.pause()
                await asyncio.sleep(seconds)
            finally:
                self._paused.remove(process)
                process.resume()

    @asynccontextmanager
    async def _connect(self, node: str) -> AsyncIterator[crypto_pb2_grpc.CryptoServiceAsyncStub]:
        listener = self._rng.choice(["rpc.listen", "rpc.listen", "rpc.crypto_listen"])
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        address = self._deployment.listeners[node][listener]
        async with grpc.aio.secure_channel(address, self._credentials, options) as channel:
            yield crypto_pb2_grpc.CryptoServiceStub(channel)

    @asynccontextmanager
    async def _open_socket(self, address: str) -> AsyncIterator[socket.socket]:
        """Half of these connections end with a reset."""
        with socket.socket() as sock:
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", self._rng.randrange(2), 0))
            await asyncio.get_running_loop().sock_connect(sock, split_address(address))
            yield sock
