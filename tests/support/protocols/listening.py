"""One real listener with any protocol, and clients for it on Python's own `ssl`."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from prometheus_client import CollectorRegistry

from qkms.pki.development import DevelopmentPki, Identity
from qkms_node.config.listeners import ListenerSettings, TlsSettings
from qkms_node.frontends.connection import ListenerProtocol
from qkms_node.frontends.connection_limit import ConnectionLimit
from qkms_node.frontends.listener import Listener
from qkms_node.telemetry.metrics import ConnectionMetrics

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclass
class Listening:
    """A running listener, named `test`. `ca`: the file with the CAs that it trusts."""

    listener: Listener
    port: int
    authority: DevelopmentPki
    ca: Path
    registry: CollectorRegistry
    writers: list[asyncio.StreamWriter] = field(default_factory=list)

    def client(self, name: str = "", authority: DevelopmentPki | None = None) -> ssl.SSLContext:
        """A context that trusts the listener, with the certificate of the service `name` if there is one."""
        context = ssl.create_default_context(cafile=self.authority.certificate_path)
        if name:
            files = (authority or self.authority).issue(Identity("service", name))
            context.load_cert_chain(files.certificate, files.private_key)
        return context

    async def connect(self, context: ssl.SSLContext | None = None) -> Streams:
        """A connection that is closed at the end; plain TCP without `context`."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, ssl=context)
        self.writers.append(writer)
        return reader, writer

    def metric(self, name: str, **labels: str) -> float:
        """The value of one series of this listener."""
        return self.registry.get_sample_value(name, {"listener": "test", **labels}) or 0


@asynccontextmanager
async def listening(
    folder: Path, protocol: Callable[[], ListenerProtocol], limit: int = 100, idle_s: float = 600, **tls: Any
) -> AsyncIterator[Listening]:
    """Serves `protocol`. `tls`: fields of TlsSettings."""
    authority = DevelopmentPki(folder / "pki")
    registry = CollectorRegistry()
    ca = folder / "trusted.pem"
    own = authority.issue(Identity("node", "node-1"))
    ca.write_bytes(own.ca.read_bytes())
    files = TlsSettings(ca, own.certificate, own.private_key, **tls)
    settings = ListenerSettings("test", "test.listen", "127.0.0.1:0", idle_s, files)
    listener = Listener(settings, protocol, ConnectionLimit(limit), ConnectionMetrics(registry))
    served = Listening(listener, await listener.start(), authority, ca, registry)
    try:
        yield served
    finally:
        for writer in served.writers:
            writer.transport.abort()
        await listener.stop(1.0)
        await asyncio.sleep(0)


async def is_closed(reader: asyncio.StreamReader) -> bool:
    """Waits for the next byte or the end of the connection."""
    try:
        return await reader.read(1) == b""
    except OSError:
        return True
