"""Accepts the connections of a protocol over TLS, and ends them when the node stops."""

import asyncio
import ssl
from abc import ABC, abstractmethod
from dataclasses import dataclass

import structlog

from qkms_node.descriptors import connections_of_a_protocol
from qkms_node.errors import fault
from qkms_qkd.identity import PeerCertificate

log = structlog.get_logger(__name__)


@dataclass(eq=False)
class Connection:
    """One connection. `busy`: whether it has a request in progress, which may finish when the node stops."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    busy: bool = False

    @property
    def certificate(self) -> PeerCertificate:
        """The client's certificate; empty without one."""
        return self.writer.get_extra_info("peercert") or {}


class Server(ABC):
    """Serves a protocol that `converse` speaks."""

    def __init__(self) -> None:
        self._server: asyncio.Server | None = None
        self._open: dict[asyncio.Task[None], Connection] = {}
        self.stopping = False
        """Whether connections end after the current request."""

    async def start(self, host: str, port: int, context: ssl.SSLContext) -> None:
        """Returns when connections are accepted. Raises OSError."""
        self._server = await asyncio.start_server(self._accepted, host, port, ssl=context)

    async def stop(self, drain_s: float) -> None:
        """Closes idle connections, and gives requests in progress `drain_s` to finish."""
        self.stopping = True
        if self._server is not None:
            self._server.close()
        for connection in self._open.values():
            if not connection.busy:
                connection.writer.close()
        if self._open:
            _, late = await asyncio.wait(self._open, timeout=drain_s)
            for task in late:
                task.cancel()
            if late:
                await asyncio.wait(late, timeout=1.0)

    @abstractmethod
    async def converse(self, connection: Connection) -> None:
        """Answers requests until either side ends the connection."""

    async def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        if len(self._open) >= connections_of_a_protocol() or self.stopping:
            writer.close()
            return
        self._open[task] = connection = Connection(reader, writer)
        try:
            await self.converse(connection)
        except (TimeoutError, OSError, ssl.SSLError, asyncio.IncompleteReadError):
            pass  # the client is gone, or too slow
        except Exception as error:
            log.error("integration.failed", server=type(self).__name__, **fault(error))
        finally:
            del self._open[task]
            writer.close()
