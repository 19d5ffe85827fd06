"""Reads KMIP messages from connections over mutual TLS, and writes the answers."""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from qkms_node.errors import QkmsError
from qkms_node.frontends.connections import Connection, Server
from qkms_node.frontends.sae.supply import caller_principal

log = structlog.get_logger(__name__)

HEAD_BYTES, MAX_BYTES = 8, 1 << 20
IDLE_S, ARRIVAL_S = 600.0, 10.0

Answer = Callable[[str, bytes], Awaitable[bytes]]


class KmipServer(Server):
    """One connection carries any number of messages, one after the other."""

    def __init__(self, answer: Answer) -> None:
        super().__init__()
        self._answer = answer

    async def converse(self, connection: Connection) -> None:
        """Answers messages until the client ends the connection, or sends something other than KMIP."""
        reader, writer = connection.reader, connection.writer
        try:
            while not self.stopping:
                async with asyncio.timeout(IDLE_S):
                    head = await reader.readexactly(HEAD_BYTES)
                size = int.from_bytes(head[4:], "big")
                if size > MAX_BYTES:
                    return
                async with asyncio.timeout(ARRIVAL_S):
                    message = head + await reader.readexactly(size)
                connection.busy = True
                # For every message: a certificate may expire while its connection is open.
                writer.write(await self._answer(caller_principal(connection.certificate), message))
                await writer.drain()
                connection.busy = False
        except QkmsError as error:
            log.info("integration.stranger", protocol="kmip", reason=error.message)
