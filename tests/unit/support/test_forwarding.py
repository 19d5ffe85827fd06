"""The relay leaves no socket behind, whose warning would fail whichever test runs at the next collection."""

import asyncio
import gc
import socket

import pytest

from networks.forwarding import forwarding

HOST = "127.0.0.1"


@pytest.mark.parametrize("turns", range(8))
async def test_a_connection_that_arrives_at_the_last_moment_is_closed(turns):
    with socket.create_server((HOST, 0)) as target, socket.socket() as late:
        async with asyncio.timeout(30), forwarding(lambda: target.getsockname()[1]) as port:
            late.connect((HOST, port))
            for _ in range(turns):
                await asyncio.sleep(0)
        await asyncio.sleep(0.01)
        gc.collect()
