"""A TCP relay in this process that cleans up after itself."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

HANDOVER_TURNS = 4
"""Turns of the event loop after which an accepted connection has reached the server's callback."""


@asynccontextmanager
async def forwarding(target: Callable[[], int], delay_s: float = 0.0) -> AsyncIterator[int]:
    """Yields its loopback port.

    Each connection goes to the port returned by `target`, with every piece delayed by `delay_s`.

    A target of 0 stands for the port requested by the client, as with an HTTP proxy.
    """
    writers: list[asyncio.StreamWriter] = []
    passing: set[asyncio.Task[None]] = set()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while piece := await reader.read(65_536):
                await asyncio.sleep(delay_s)
                writer.write(piece)
            await asyncio.sleep(delay_s)
        writer.close()

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        port = target()
        if not port:
            asked = (await reader.readuntil(b"\r\n\r\n")).split()  # CONNECT host:port HTTP/1.1
            port = int(asked[1].rpartition(b":")[2])
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        try:
            there, away = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            writer.close()
            return
        writers.append(away)
        passing.update((asyncio.create_task(forward(reader, away)), asyncio.create_task(forward(there, writer))))

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        passing.add(asyncio.create_task(connect(reader, writer)))

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        # asyncio leaks a connection that it has accepted, but not yet handed over, when its server closes.
        asyncio.get_running_loop().remove_reader(server.sockets[0].fileno())
        for _ in range(HANDOVER_TURNS):
            await asyncio.sleep(0)
        server.close()
        for task in passing:
            task.cancel()
        for writer in writers:
            writer.close()
        await asyncio.gather(*passing, *(writer.wait_closed() for writer in writers), return_exceptions=True)
        await server.wait_closed()
