"""Polls and draws at a server that closes a connection just as the next request arrives."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest
from aiohttp import web
from httpcore._backends.anyio import AnyIOStream

from qkms_dev.cluster.waits import patient
from qkms_qkd.errors import LinkError
from qkms_qkd.http import connections
from qkms_qkd.http.client import KmeHttpClient
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.telemetry.endpoint import Endpoint, EndpointClient


@pytest.fixture
async def device(kme, authority, monkeypatch):
    """`uses` counts the requests by connection. With `closes`, only a connection's first request is answered."""
    device = SimpleNamespace(now_s=0, closes=False, uses=Counter())
    monkeypatch.setattr(connections, "time", SimpleNamespace(monotonic=lambda: device.now_s))

    async def respond(request):
        device.uses[request.transport] += 1
        if device.closes and device.uses[request.transport] > 1:
            request.transport.abort()
        return web.Response()

    kme.respond = respond
    leaf = authority.issue("node", "node-1")
    url = f"https://127.0.0.1:{kme.port}"
    client = KmeHttpClient("kme-x", url, TlsFiles(leaf.ca, leaf.certificate, leaf.private_key), patient(10), None)
    gauge = EndpointClient(Endpoint(url, leaf.ca, None, leaf.certificate, leaf.private_key), "json", patient(10))
    device.ask = lambda operation: gauge.fetch() if operation == "gauge" else client.request("GET", operation)
    yield device
    await client.close()
    await gauge.close()


@pytest.mark.parametrize("poll", ["status", "capabilities", "gauge"])
async def test_a_lost_poll_is_repeated(device, poll):
    device.closes = True
    for device.now_s in (0, 2, 4):
        await device.ask(poll)
    assert list(device.uses.values()) == [2, 2, 1]


@pytest.mark.parametrize("poll", ["status", "gauge"])
async def test_polls_make_one_handshake_a_minute(device, poll):
    for device.now_s in range(0, 70, 2):
        await device.ask(poll)
    assert list(device.uses.values()) == [31, 4]


@pytest.mark.parametrize("draw", ["enc_keys", "dec_keys", "key"])
async def test_a_draw_avoids_an_idle_connection_and_is_never_repeated(device, draw):
    device.closes = True
    await device.ask("status")
    device.now_s = 2
    await device.ask(draw)
    with pytest.raises(LinkError):
        await device.ask(draw)
    assert list(device.uses.values()) == [1, 2]


@pytest.mark.parametrize("operation", ["enc_keys", "gauge"])
async def test_a_slow_handshake_leaves_the_response_its_time(device, kme, monkeypatch, operation):
    loop = asyncio.get_running_loop()
    clock = loop.time
    skipped_s = []
    monkeypatch.setattr(loop, "time", lambda: clock() + sum(skipped_s))
    start_tls = AnyIOStream.start_tls

    async def take_most_of_the_time():
        skipped_s.append(0.6 * patient(10))
        await asyncio.sleep(0.01)  # lets a timer fire that is due now

    async def shake_hands_slowly(*arguments, **options):
        await take_most_of_the_time()
        return await start_tls(*arguments, **options)

    async def respond_slowly(_):
        await take_most_of_the_time()
        return web.Response()

    monkeypatch.setattr(AnyIOStream, "start_tls", shake_hands_slowly)
    kme.respond = respond_slowly
    await device.ask(operation)
    assert len(skipped_s) == 2
