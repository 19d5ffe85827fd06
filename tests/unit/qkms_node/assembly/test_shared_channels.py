"""A shared channel is replaced after a failure, and not sooner."""

from contextlib import asynccontextmanager, suppress

import grpc.aio
import pytest

from basics.eventually import eventually
from qkms_node.assembly import shared_channels


async def test_failed_channel_is_replaced(monkeypatch):
    monkeypatch.setattr(shared_channels, "PAUSE_S", 0.01)
    opened = []
    closed = []

    @asynccontextmanager
    async def open_channel(address):
        opened.append(address)
        if (number := len(opened)) == 1:
            raise OSError("down")
        try:
            yield number
        finally:
            closed.append(number)

    async def get_newer(than):
        with suppress(OSError):
            async with channels.use("a") as number:
                return number > than and number

    channels = shared_channels.SharedChannels(open_channel)
    assert await get_newer(0) is None
    assert await eventually(lambda: get_newer(0)) == 2
    assert await get_newer(0) == 2
    with pytest.raises(grpc.aio.AioRpcError):
        async with channels.use("a"):
            raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata())
    assert await eventually(lambda: get_newer(2)) == 3
    assert not closed  # calls may still be using the old one
    await channels.close()
    assert sorted(closed) == [2, 3]
