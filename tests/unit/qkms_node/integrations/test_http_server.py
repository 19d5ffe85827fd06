"""The HTTP server of the integrations: any method, any client, bounded requests, and a clean end."""

import asyncio
import random
import ssl

import httpx
import pytest

from qkms_chaos.cluster.ports import free_ports
from qkms_chaos.cluster.waits import patient
from qkms_node.frontends.http import HttpServer, Response
from qkms_node.pki import Authority, Identity

MAX_BODY = 10_000
begun = asyncio.Event()


async def echo(request):
    if request.path == "/slow":
        begun.set()
        await asyncio.sleep(0.2)
    if request.path == "/bug":
        raise RuntimeError("a secret")
    told = f"{request.method} {request.path} {request.query.get('q', '')} {len(request.body)}"
    return Response(200, told.encode(), content_type="text/plain")


@pytest.fixture
async def served(tmp_path):
    """A running server, its port, and a context that trusts it."""
    files = Authority(tmp_path).issue(Identity("node", "node-1"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.private_key)
    server = HttpServer(echo, lambda status, reason: Response(status, reason.encode()), MAX_BODY)
    [port] = free_ports(1)
    await server.start("127.0.0.1", port, context)
    yield server, port, ssl.create_default_context(cafile=files.ca)
    await server.stop(1.0)


def client_of(port, trusted):
    return httpx.AsyncClient(base_url=f"https://127.0.0.1:{port}", verify=trusted, timeout=patient(10))


async def test_any_method_and_body_on_one_connection(served):
    _, port, trusted = served
    async with client_of(port, trusted) as client:
        assert (await client.request("LIST", "/a%20b?q=%C3%BC")).text == "LIST /a b ü 0"
        assert (await client.put("/", content=b"x" * MAX_BODY)).text == f"PUT /  {MAX_BODY}"
        assert (await client.head("/")).headers["content-length"] == "9"
        assert (await client.post("/", content=b"x" * (MAX_BODY + 1))).status_code == 413
        failed = await client.get("/bug")
        assert (failed.status_code, b"secret" in failed.content) == (500, False)


async def test_a_stop_lets_requests_finish(served):
    server, port, trusted = served
    async with client_of(port, trusted) as client:
        await client.get("/")
        pending = asyncio.create_task(client.get("/slow"))
        await begun.wait()
        await server.stop(5.0)
        assert (await pending).headers["connection"] == "close"
        with pytest.raises(httpx.TransportError):
            await client.get("/")


async def test_any_bytes_are_answered_or_end_the_connection(served):
    _, port, trusted = served
    chance = random.Random(1)
    valid = b"POST /a HTTP/1.1\r\nhost: h\r\ncontent-length: 3\r\n\r\nabc"
    for _ in range(100):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=trusted)
        data = bytearray(valid)
        for _ in range(chance.randrange(1, 5)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        writer.write(bytes(data))
        writer.write_eof() if writer.can_write_eof() else writer.close()
        answer = await reader.read()
        assert answer == b"" or answer.startswith(b"HTTP/1.1 ")
        writer.close()
    async with client_of(port, trusted) as client:
        assert (await client.get("/")).status_code == 200
