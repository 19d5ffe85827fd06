"""Lets one test cover both the blocking and the asyncio client."""

import asyncio
from typing import Any

import grpc
import grpc.aio

from qkms_client import AsyncClient, Client, Profile
from qkms_dev.cluster.waits import patient


async def connect(client: Client | AsyncClient) -> None:
    """Connects to every node, so that calls with a short deadline reach them on a busy machine too.

    Use it before the first call.
    """
    if isinstance(client, AsyncClient):
        client._begin(asyncio.get_running_loop())  # otherwise the first call does, which drops the connections
    for endpoint in client.profile.endpoints:
        if isinstance(client, AsyncClient):
            await (await client._drive(client._connect(endpoint, patient(30)))).channel_ready()
        else:
            channel = await asyncio.to_thread(client._drive, client._connect(endpoint, patient(30)))
            await asyncio.to_thread(grpc.channel_ready_future(channel).result)


class Sdk:
    """Wraps either client in one awaitable interface, so that a test covers both."""

    def __init__(self, profile: Profile, kind: str) -> None:
        self.client: Client | AsyncClient = Client(profile) if kind == "Client" else AsyncClient(profile)

    async def __call__(self, method: str, /, *args: Any, **options: Any) -> Any:
        """Calls a method of the client; the blocking client runs in a thread."""
        call = getattr(self.client, method)
        if isinstance(self.client, AsyncClient):
            return await call(*args, **options)
        return await asyncio.to_thread(call, *args, **options)

    async def close(self) -> None:
        """Closes the client."""
        await self("close")


def list_channels(client: Client | AsyncClient, port: str = "main") -> dict[str, Any]:
    """The client's channels to this port, by node."""
    ports = {node.name: getattr(node, port) for node in client._shared.nodes}
    return {name: each.channel for name, each in ports.items() if each.channel is not None}
