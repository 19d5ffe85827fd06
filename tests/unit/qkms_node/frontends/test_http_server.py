"""The HTTP server: any method, any client, bounded requests, authentication before the body, and a clean end."""

import asyncio
import random
import re
from dataclasses import replace

import httpx
import pytest

from basics.eventually import eventually
from protocols.listening import is_closed, listening
from qkms_dev.cluster.waits import patient
from qkms_node.api.limiter import Budget
from qkms_node.frontends import http, request_response
from qkms_node.frontends.http import HttpConnection, Response

MAX_BODY = 100_000
HEAD = b"POST /a HTTP/1.1\r\nHost: h\r\n"
CHUNKED = HEAD + b"Transfer-Encoding: chunked\r\n\r\n"


class Echo:
    """Everybody is alice, unless the header `User` says otherwise."""

    max_body = MAX_BODY

    def __init__(self):
        self.budget = Budget(8 << 20, 500_000, "bytes")
        self.begun, self.go_on = asyncio.Event(), asyncio.Event()
        self.served = 0

    async def authenticate(self, request):
        assert request.body == b""
        return replace(request.caller, principal=request.headers.get("user", "alice"))

    async def serve(self, caller, request):
        self.served += 1
        if request.path == "/slow":
            self.begun.set()
            await self.go_on.wait()
        if request.path == "/bug":
            raise RuntimeError("a secret")
        if request.path == "/large":
            return Response(200, bytes(1 << 20))
        reported = f"{request.method} {request.path} {request.query.get('q', '')} {len(request.body)}"
        return Response(200 if caller.principal else 403, reported.encode(), content_type="text/plain")

    async def refuse(self, caller, request, error):
        return Response(getattr(error, "status", 429), error.message.encode())


@pytest.fixture
def echo():
    return Echo()


@pytest.fixture
async def served(tmp_path, echo):
    async with listening(
        tmp_path, lambda: HttpConnection(echo, echo.budget), 8, client_certificates="none"
    ) as running:
        yield running


def client_of(served):
    url = f"https://127.0.0.1:{served.port}"
    return httpx.AsyncClient(base_url=url, verify=served.client(), timeout=patient(10))


async def response(reader):
    """Status and body of the next response."""
    head = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"Content-Length: (\d+)", head)
    return int(head[9:12]), await reader.readexactly(int(length[1]) if length else 0)


async def sent(served, data):
    reader, writer = await served.connect(served.client())
    writer.write(data)
    return reader, writer


async def test_any_method_and_body_on_one_connection(served):
    async def chunks():
        for part in (b"a\r\n\r\n", b"b" * 70_000, b"c"):
            yield part

    async with client_of(served) as client:
        listed = await client.request("LIST", "/a%20b?q=%C3%BC")
        assert (listed.text, listed.extensions["reason_phrase"]) == ("LIST /a b ü 0", b"OK")
        assert (await client.put("/", content=b"x" * MAX_BODY)).text == f"PUT /  {MAX_BODY}"
        assert (await client.put("/", content=chunks())).text == "PUT /  70006"
        assert (await client.head("/")).headers["content-length"] == "9"
        failed = await client.get("/bug")
        assert (failed.status_code, b"secret" in failed.content) == (500, False)
        assert served.metric("qkms_connections") == 1
        # The client sends all of it before it reads, and still gets the response.
        assert (await client.post("/", content=b"x" * 100 * MAX_BODY)).status_code == 413


@pytest.mark.parametrize("step", [1, 7, 1_000])
async def test_pipelined_requests_are_answered_in_order(served, step):
    data = (
        CHUNKED
        + b"4;x=y\r\n\r\n\r\n\r\n0\r\nUser: \r\n\r\n\r\nLIST /b HTTP/1.1\r\nHost: h\r\n\r\n"
        + HEAD
        + b"Connection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: 3\r\n\r\nabc"
        + b"GET /c HTTP/1.0\n\n"
    )
    reader, writer = await sent(served, b"")
    for at in range(0, len(data), step):
        writer.write(data[at : at + step])
        await asyncio.sleep(0)
    bodies = [(await response(reader))[1] for _ in range(4)]
    assert bodies == [b"POST /a  4", b"LIST /b  0", b"POST /a  3", b"GET /c  0"]
    assert await is_closed(reader)


AMBIGUOUS = {
    "length and chunks": (HEAD + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
    "two lengths": (HEAD + b"Content-Length: 0\r\nContent-Length: 5\r\n\r\n", 400),
    "signed length": (HEAD + b"Content-Length: +5\r\n\r\n", 400),
    "space in a name": (HEAD + b"Content-Length : 5\r\n\r\n", 400),
    "folded header": (HEAD + b"A: b\r\n Content-Length: 5\r\n\r\n", 400),
    "bare line feed": (HEAD + b"A: b\nContent-Length: 5\r\n\r\n", 400),
    "other coding": (HEAD + b"Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501),
    "two codings": (CHUNKED.replace(HEAD, HEAD + b"Transfer-Encoding: gzip\r\n") + b"0\r\n\r\n", 501),
    "chunks in 1.0": (CHUNKED.replace(b"1.1", b"1.0") + b"0\r\n\r\n", 501),
    "bad chunk": (CHUNKED + b"1\r\nabc\r\n0\r\n\r\n", 400),
    "unreadable address": (b"GET //[a HTTP/1.1\r\nHost: h\r\n\r\n", 400),
    "no host": (b"GET / HTTP/1.1\r\n\r\n", 400),
    "other version": (b"GET / HTTP/2.0\r\n\r\n", 505),
    "long head": (HEAD + b"A: " + b"b" * http.MAX_HEAD_BYTES + b"\r\n\r\n", 431),
    "many headers": (HEAD + b"A: b\r\n" * http.MAX_HEADERS + b"\r\n", 431),
    "many parameters": (b"GET /?" + b"a=b&" * 101 + b" HTTP/1.1\r\nHost: h\r\n\r\n", 400),
    "many chunks": (CHUNKED + b"1\r\na\r\n" * (http.MAX_CHUNKS + 1) + b"0\r\n\r\n", 413),
    "long chunks": (CHUNKED + b"%x\r\n" % (MAX_BODY + 1) + bytes(MAX_BODY + 1) + b"\r\n0\r\n\r\n", 413),
    "long trailer": (CHUNKED + b"0\r\nA: " + b"b" * 3 * MAX_BODY + b"\r\n\r\n", 413),
}


@pytest.mark.parametrize("case", AMBIGUOUS)
@pytest.mark.slow
async def test_ambiguous_or_oversized_request_ends_the_connection(served, echo, case):
    data, status = AMBIGUOUS[case]
    reader, _ = await sent(served, data + b"GET /smuggled HTTP/1.1\r\nHost: h\r\n\r\n")
    assert (await response(reader))[0] == status
    assert await is_closed(reader)
    assert echo.served == 0


async def test_body_is_requested_only_after_authentication(served):
    head = HEAD + b"Expect: 100-continue\r\nContent-Length: 50000\r\n"
    reader, writer = await sent(served, head + b"\r\n")
    assert (await response(reader))[0] == 100
    writer.write(bytes(50_000))
    assert await response(reader) == (200, b"POST /a  50000")
    writer.write(HEAD + b"User:\r\nContent-Length: 3\r\n\r\nabc" + head + b"User:\r\n\r\n")
    assert [await response(reader) for _ in range(2)] == [(403, b"POST /a  0")] * 2
    assert await is_closed(reader)


async def test_unauthenticated_connections_make_room(served):
    known, writer = await sent(served, HEAD + b"\r\n")
    await response(known)
    for _ in range(20):
        assert (await response((await sent(served, HEAD + b"User:\r\n\r\n"))[0]))[0] == 403
    writer.write(HEAD + b"\r\n")
    assert (await response(known))[0] == 200
    assert served.metric("qkms_connections") == 8


async def test_token_gets_a_share_of_the_connections(served):
    statuses = [(await response((await sent(served, HEAD + b"\r\n"))[0]))[0] for _ in range(7)]
    assert statuses == [200] * 6 + [429]
    assert (await response((await sent(served, HEAD + b"User: bob\r\n\r\n"))[0]))[0] == 200


@pytest.mark.parametrize("part", [HEAD, HEAD + b"Content-Length: 3\r\n\r\na", CHUNKED])
async def test_slow_request_times_out(served, monkeypatch, part):
    monkeypatch.setattr(request_response, "ARRIVAL_S", 0.05)
    reader, _ = await sent(served, part)
    assert (await response(reader))[0] == 408
    assert await is_closed(reader)


async def test_unread_responses_hold_back_further_requests(served, echo):
    reader, _ = await sent(served, b"GET /large HTTP/1.1\r\nHost: h\r\n\r\n" * 60)
    async with client_of(served) as client:
        for _ in range(100):
            await client.get("/")
    assert echo.served < 100 + 30
    assert echo.budget.used > 0
    for _ in range(60):
        assert await response(reader) == (200, bytes(1 << 20))
    assert echo.budget.used == 0


@pytest.mark.parametrize(
    "begun", [HEAD + b"Content-Length: 100000\r\n\r\n", CHUNKED + b"186a0\r\n" + bytes(99_000)], ids=len
)
async def test_unfinished_bodies_are_charged_to_their_principal(served, echo, begun, monkeypatch):
    monkeypatch.setattr("qkms_node.api.intake.WAIT_S", 0)
    writers = [(await sent(served, begun))[1] for _ in range(2)]
    await eventually(lambda: echo.budget.used > 390_000)
    assert (await response((await sent(served, begun))[0]))[0] == 429
    other = HEAD + b"User: bob\r\nContent-Length: 100000\r\n\r\n" + bytes(100_000)
    assert (await response((await sent(served, other))[0]))[0] == 200
    for writer in writers:
        writer.transport.abort()
    await eventually(lambda: echo.budget.used == 0)


SLOW = b"POST /slow HTTP/1.1\r\nHost: h\r\n"


async def test_bodies_beyond_the_budget_wait_unread(served, echo, monkeypatch):
    monkeypatch.setattr("qkms_node.api.intake.WAIT_S", 3600)
    peers = []
    for _ in range(5):  # two fit
        before = echo.budget.used
        peers.append(await sent(served, SLOW + b"A: " + b"b" * 5_000 + b"\r\nContent-Length: 100000\r\n\r\n"))
        await eventually(lambda before=before: echo.budget.used > before)
    other = HEAD + b"User: bob\r\nContent-Length: 100000\r\n\r\n" + bytes(100_000)
    assert (await response((await sent(served, other))[0]))[0] == 200
    echo.go_on.set()
    for _, writer in reversed(peers):
        writer.write(bytes(100_000))
    assert [(await response(reader))[0] for reader, _ in peers] == [200] * 5
    await eventually(lambda: echo.budget.used == 0)


async def test_connection_goes_on_after_a_body_that_did_not_fit(served, echo):
    echo.budget.add("alice", 350_000)
    reader, _ = await sent(served, HEAD + b"Content-Length: 100000\r\n\r\n" + bytes(100_000) + HEAD + b"\r\n")
    assert [(await response(reader))[0] for _ in range(2)] == [429, 200]


@pytest.mark.parametrize(
    "data",
    [
        SLOW + b"A: " + b"b" * 10_000 + b"\r\n\r\n",
        SLOW + b"Content-Length: 10000\r\n\r\n" + bytes(10_000),
        SLOW + b"Transfer-Encoding: chunked\r\n\r\n2710\r\n" + bytes(10_000) + b"\r\n0\r\n\r\n",
    ],
    ids=["head", "body", "chunks"],
)
async def test_request_is_charged_until_it_is_answered(served, echo, data):
    reader, _ = await sent(served, data)
    await echo.begun.wait()
    assert echo.budget.used == 2 * len(data)
    echo.go_on.set()
    assert ((await response(reader))[0], echo.budget.used) == (200, 0)


async def test_pipelined_input_is_charged(served, echo):
    reader, writer = await sent(served, HEAD + b"\r\n")
    await response(reader)
    writer.write(SLOW + b"\r\n")
    await echo.begun.wait()
    writer.write(HEAD + b"A: " + b"b" * 10_000)
    await eventually(lambda: echo.budget.used > 20_000)
    echo.go_on.set()
    writer.transport.abort()
    await eventually(lambda: echo.budget.used == 0)


async def test_only_small_requests_pass_a_full_budget(served, echo):
    echo.budget.add("bob", 8 << 20)
    reader, writer = await sent(served, HEAD + b"Content-Length: 2000\r\n\r\n" + bytes(2_000))
    assert (await response(reader))[0] == 200
    writer.write(HEAD + b"A: " + b"b" * request_response.UNCHARGED_BYTES)
    assert (await response(reader))[0] == 429


async def test_blank_lines_between_requests_are_ignored(served, monkeypatch):
    monkeypatch.setattr(request_response, "ARRIVAL_S", 0)
    reader, _ = await sent(served, (HEAD + b"\r\n" * 4) * 2 + HEAD + b"\r\n" * 2)
    assert [(await response(reader))[0] for _ in range(3)] == [200] * 3
    await served.listener.stop(patient(30))
    assert await reader.read() == b""


async def test_peer_that_reads_nothing_is_dropped(served, monkeypatch):
    monkeypatch.setattr("qkms_node.frontends.connection.WRITE_S", 0.05)
    await sent(served, b"GET /large HTTP/1.1\r\nHost: h\r\n\r\n" * 60)
    await eventually(lambda: served.metric("qkms_connections_dropped_total", reason="timeout"))


async def test_a_stop_lets_requests_finish(served, echo):
    async with client_of(served) as client:
        idle, _ = await sent(served, b"")
        pending = asyncio.create_task(client.get("/slow"))
        await echo.begun.wait()
        stopping = asyncio.create_task(served.listener.stop(patient(30)))
        assert await is_closed(idle)
        echo.go_on.set()
        await stopping
        assert (await pending).headers["connection"] == "close"
        with pytest.raises(httpx.TransportError):
            await client.get("/")


async def test_a_stop_cuts_requests_that_take_too_long(served, echo):
    reader, _ = await sent(served, b"GET /slow HTTP/1.1\r\nHost: h\r\n\r\n")
    await echo.begun.wait()
    await served.listener.stop(0.01)
    assert await is_closed(reader)


@pytest.mark.slow
async def test_any_bytes_are_answered(served, monkeypatch):
    monkeypatch.setattr(request_response, "ARRIVAL_S", 0.01)
    chance = random.Random(1)
    context = served.client()
    for _ in range(100):
        data = bytearray(chance.choice((HEAD + b"content-length: 3\r\n\r\nabc", CHUNKED + b"1\r\na\r\n0\r\n\r\n")))
        for _ in range(chance.randrange(1, 5)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        reader, writer = await served.connect(context)
        writer.write(bytes(data))
        assert (await response(reader))[0] != 500
        writer.transport.abort()
