"""In-process transports, and a function that runs both parties over them."""

import asyncio

from qkms_qkd.bb84.distillation.alice import Alice
from qkms_qkd.bb84.distillation.block import Block
from qkms_qkd.bb84.distillation.bob import Bob
from qkms_qkd.bb84.distillation.channel import Transport
from qkms_qkd.bb84.physics.records import Detections, Preparations


class MemoryTransport:
    """One end of a transport: it sends into one queue and receives from the other."""

    def __init__(self, outgoing: asyncio.Queue[bytes], incoming: asyncio.Queue[bytes]) -> None:
        self._outgoing = outgoing
        self._incoming = incoming

    async def send(self, frame: bytes) -> None:
        """Sends a frame."""
        await self._outgoing.put(frame)

    async def receive(self) -> bytes:
        """Waits for the next frame."""
        return await self._incoming.get()


def memory_transports() -> tuple[Transport, Transport]:
    """Returns both ends of a transport."""
    one: asyncio.Queue[bytes] = asyncio.Queue()
    other: asyncio.Queue[bytes] = asyncio.Queue()
    return MemoryTransport(one, other), MemoryTransport(other, one)


async def distil(
    alice: Alice,
    bob: Bob,
    sent: Preparations,
    found: Detections,
    transports: tuple[Transport, Transport],
    alarm: str | None = None,
) -> tuple[Block, Block]:
    """Returns both parties' records of a block. Raises AuthenticationKeyExhausted."""
    first, second = transports
    try:
        async with asyncio.TaskGroup() as group:
            hers = group.create_task(alice.distil(sent, first))
            his = group.create_task(bob.distil(found, second, alarm))
    except BaseExceptionGroup as several:
        raise several.exceptions[0] from None
    return hers.result(), his.result()
