"""A server that accepts connections and then hangs, as a frozen KME does, costs its clients no descriptors."""

import asyncio
import gc
from contextlib import closing

import pytest

from qkms.pki.development import DevelopmentPki, Identity
from qkms_dev.cluster.waits import patient
from qkms_node.service.logins import fetching
from qkms_qkd.http.client import KmeHttpClient
from qkms_qkd.http.tls import TlsFiles
from qkms_qkd.telemetry.endpoint import Endpoint, EndpointClient

TIMEOUT_S = 600


async def ask_kme(url, files):
    client = KmeHttpClient("kme-a", url, TlsFiles(files.ca, files.certificate, files.private_key), TIMEOUT_S, None)
    try:
        await client.request("GET", "status")
    finally:
        await client.close()


async def fetch_telemetry(url, files):
    client = EndpointClient(Endpoint(url, files.ca), "json", TIMEOUT_S)
    try:
        await client.fetch()
    finally:
        await client.close()


async def fetch_issuer_keys(url, files):
    await fetching.fetch_keys(url, "", files.ca.read_text())


@pytest.fixture
def no_garbage_collection():
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_garbage_collection")
@pytest.mark.parametrize("request_of", [ask_kme, fetch_telemetry, fetch_issuer_keys])
async def test_a_request_that_ends_during_the_handshake_closes_its_connection(tmp_path, monkeypatch, request_of):
    monkeypatch.setattr(fetching, "TIMEOUT_S", TIMEOUT_S)
    files = DevelopmentPki(tmp_path).issue(Identity("node", "node-1"))
    accepted = asyncio.Queue()
    async with await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1", 0) as server:
        request = asyncio.create_task(request_of(f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}", files))
        reader, writer = await accepted.get()
        with closing(writer):
            assert await reader.read(1) == b"\x16", "the handshake has begun"
            request.cancel()  # as its timeout does
            await asyncio.wait([request])
            await asyncio.wait_for(reader.read(), patient(4))
            assert reader.at_eof()
