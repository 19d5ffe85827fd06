"""TCP relays that can be cut like a network that loses every packet: single ones, and one per pair of members.

A cut relay holds all data, including connection closes, so neither side notices. After healing, the held data
arrives late, or the connections are reset if the cut should outlast them.
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress

CHUNK_BYTES = 256 * 1024


class Relay:
    """Listens on `host` (a loopback address) and `port`, and relays to the same port of 127.0.0.1."""

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._whole = asyncio.Event()
        self._whole.set()
        self._connections: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._accepted, self._host, self._port, limit=CHUNK_BYTES)

    def cut(self) -> None:
        """Holds all data in both directions from now on."""
        self._whole.clear()

    def heal(self, *, reset: bool = False) -> None:
        """Releases the held data, or with `reset` resets all connections instead."""
        if reset:
            for connection in self._connections:
                connection.cancel()
        self._whole.set()

    async def close(self) -> None:
        assert self._server is not None
        self._server.close()
        self.heal(reset=True)
        await asyncio.gather(*self._connections, return_exceptions=True)

    async def _accepted(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = asyncio.current_task()
        assert connection is not None
        self._connections.add(connection)
        writers = [writer]
        try:
            await self._whole.wait()
            with suppress(OSError):
                answers, onward = await asyncio.open_connection("127.0.0.1", self._port, limit=CHUNK_BYTES)
                writers.append(onward)
                async with asyncio.TaskGroup() as both:
                    both.create_task(self._carry(reader, onward))
                    both.create_task(self._carry(answers, writer))
        except asyncio.CancelledError:
            pass
        finally:
            self._connections.discard(connection)
            for one in writers:
                one.transport.abort()

    async def _carry(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await source.read(CHUNK_BYTES):
                await self._whole.wait()
                sink.write(data)
                await sink.drain()
        await self._whole.wait()
        sink.close()


class Relays:
    """Gives each of `members` (id -> 127.0.0.1:port) its own relay to every other member.

    The relay from the 1st to the 2nd member listens on 127.1.1.2, at the port of the 2nd. All callers dial the
    same addresses, `members` of this object, but their host names resolve differently for each caller; see
    `hosts`.
    """

    def __init__(self, members: Mapping[str, str]) -> None:
        ports = {member: int(address.rpartition(":")[2]) for member, address in members.items()}
        self.members = {member: f"{member}.test:{port}" for member, port in ports.items()}
        self._places = {member: place for place, member in enumerate(members, 1)}
        self._relays = {
            (caller, target): Relay(self._host(caller, target), port)
            for caller in members
            for target, port in ports.items()
            if caller != target
        }

    def hosts(self, caller: str) -> dict[str, str]:
        """The host names and their addresses for `caller`."""
        return {
            f"{target}.test": "127.0.0.1" if target == caller else self._host(caller, target)
            for target in self.members
        }

    def _host(self, caller: str, target: str) -> str:
        return f"127.1.{self._places[caller]}.{self._places[target]}"

    async def start(self) -> None:
        for relay in self._relays.values():
            await relay.start()

    def cut_off(self, member: str) -> None:
        """Cuts all connections to and from `member`."""
        self._each(lambda caller, target: member in (caller, target), Relay.cut)

    def heal(self, *, reset: bool = False) -> None:
        """Heals the network; `reset`: resets existing connections."""
        self._each(lambda *_: True, lambda relay: relay.heal(reset=reset))

    async def close(self) -> None:
        await asyncio.gather(*(relay.close() for relay in self._relays.values()))

    def _each(self, chosen: Callable[[str, str], bool], do: Callable[[Relay], None]) -> None:
        for pair, relay in self._relays.items():
            if chosen(*pair):
                do(relay)
