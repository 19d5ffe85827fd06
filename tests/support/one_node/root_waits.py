"""Waits until the root of a node is active, or recoverable."""

import asyncio

from qkms_client import AsyncClient
from qkms_client.types import NodeStatus


async def recoverable(kms: AsyncClient) -> tuple[int, ...]:
    while True:
        if epochs := (await kms.get_recovery()).epochs:
            return epochs
        await asyncio.sleep(0.02)


async def settled(kms: AsyncClient) -> NodeStatus:
    """Returns the status once a root is active and open."""
    while True:
        status = await kms.status("node-1")
        if status.root is not None and status.root.epoch in status.open_epochs and not status.seeding:
            return status
