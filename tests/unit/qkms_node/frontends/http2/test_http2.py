"""The HTTP/2 listener follows RFC 9113, bounds what a peer can cause, and survives any bytes."""

import asyncio
import random
import shutil
import struct
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import hpack
import pytest

from protocols.http2_connection import HEADERS, Echo, Wire, begun, content, literal, request
from qkms_dev.cluster.waits import patient
from qkms_node.frontends.http2 import frames as f
from qkms_node.frontends.http2.connection import MAX_IDLE_FRAMES, MAX_STREAMS, MAX_UNREAD, Connection

H2SPEC = shutil.which("h2spec") or shutil.which(str(Path(__file__).parents[5] / ".tools/bin/h2spec"))
FAILED = "\N{MULTIPLICATION SIGN}"
# It opens more streams than allowed, but each is answered before the next.
NEVER_EXCEEDED = "advertised concurrent stream limit to be exceeded"


async def test_responses_wait_for_the_peers_window() -> None:
    connection, wire, _ = begun({f.Setting.INITIAL_WINDOW_SIZE: 1_000})
    body = random.Random(1).randbytes(50_000)
    connection.data_received(request(1, body))
    got = content(wire.frames(), 1)
    assert len(got) == 1_000
    connection.data_received(request(3, b"small"))
    assert content(wire.frames(), 3)[5:] == b"small"
    connection.data_received(f.window_update(1, 20_000))
    got += content(wire.frames(), 1)
    assert len(got) == 21_000
    connection.data_received(f.settings({f.Setting.INITIAL_WINDOW_SIZE: 60_000}))
    ending = wire.frames()
    assert (got + content(ending, 1))[5:] == body
    assert ending[-2][:3] == (f.Type.HEADERS, f.Flag.END_STREAM | f.Flag.END_HEADERS, 1) or ending[-1][2] == 1


@pytest.mark.parametrize("kind", ["response", "refusal", "not gRPC"])
async def test_the_first_headers_confirm_a_lower_table_size(kind: str) -> None:
    """RFC 7541, section 4.2."""
    connection, wire, echo = begun({f.Setting.HEADER_TABLE_SIZE: 0})
    echo.unserved = lambda _: "not here" if kind == "refusal" else ""
    sent = request(1, b"a")
    connection.data_received(
        sent.replace(b"application/grpc", b"application/json") if kind == "not gRPC" else sent
    )
    decoder = hpack.Decoder()
    decoder.max_allowed_table_size = 0
    first, *_ = [dict(decoder.decode(block)) for type_, _, _, block in wire.frames() if type_ == f.Type.HEADERS]
    assert (first[":status"] == "415", "grpc-status" in first) == (kind == "not gRPC", kind == "refusal")


async def test_frames_may_arrive_in_any_pieces() -> None:
    chance = random.Random(2)
    connection, wire, _ = begun()
    connection.data_received(f.window_update(0, 1 << 24))
    data = b"".join(request(2 * n + 1, chance.randbytes(chance.randrange(40_000))) for n in range(20))
    while data:
        size = chance.randrange(1, 30_000)
        connection.data_received(data[:size])
        data = data[size:]
    done = {stream for kind, flags, stream, _ in wire.frames() if kind == 1 and flags & 1}
    assert done == {2 * n + 1 for n in range(20)}


async def test_a_peer_that_reads_late_gets_every_answer() -> None:
    connection, wire, _ = begun()
    calls = 200
    body = bytes(60_000)
    for number in range(calls):
        connection.data_received(request(2 * number + 1, body))
    got = wire.frames()
    answered = {stream for kind, _, stream, _ in got if kind == f.Type.HEADERS}
    assert len(answered) < MAX_UNREAD // len(body) + 3  # the others wait, and no further data is asked for
    assert sum(int.from_bytes(payload) for kind, _, _, payload in got if kind == f.Type.WINDOW_UPDATE) < 5 << 20
    while data := [(stream, len(payload)) for kind, _, stream, payload in got if kind == f.Type.DATA]:
        # As grpc-js does, a window update of the stream and one of the connection for each part.
        for stream, size in data:
            connection.data_received(f.window_update(stream, size) + f.window_update(0, size))
        got = wire.frames()
        answered |= {stream for kind, _, stream, _ in got if kind == f.Type.HEADERS}
    assert not wire.closed
    assert len(answered) == calls


def flood(kind: int) -> Callable[[int], bytes]:
    return {
        "ping": lambda _: f.frame(f.Type.PING, 0, 0, bytes(8)),
        "settings": lambda _: f.settings({}),
        "rapid reset": lambda n: (
            f.frame(1, f.Flag.END_HEADERS, 2 * n + 1, HEADERS) + f.reset(2 * n + 1, f.Code.CANCEL)
        ),
        "empty data": lambda n: (
            (f.frame(1, f.Flag.END_HEADERS, 1, HEADERS) if not n else b"") + f.frame(0, 0, 1, b"")
        ),
    }[kind]


@pytest.mark.parametrize("kind", ["ping", "settings", "rapid reset", "empty data"])
async def test_floods_end_the_connection(kind: str) -> None:
    connection, wire, _ = begun()
    made = flood(kind)
    for number in range(3 * MAX_IDLE_FRAMES):
        connection.data_received(made(number))
        if wire.closed:
            break
    assert wire.closed
    assert wire.frames()[-1][3][4:8] == struct.pack(">L", f.Code.ENHANCE_YOUR_CALM)


async def test_headers_and_streams_have_limits() -> None:
    connection, wire, echo = begun()
    connection.data_received(f.frame(1, 0, 1, HEADERS))
    for _ in range(3):
        connection.data_received(f.frame(f.Type.CONTINUATION, 0, 1, literal(b"a", b"b" * 100) * 80))
    assert wire.closed

    connection, wire, echo = begun()
    echo.holds = True
    for number in range(MAX_STREAMS + 1):
        connection.data_received(request(2 * number + 1, b"x"))
    assert wire.frames()[-1] == (
        f.Type.RST_STREAM,
        0,
        2 * MAX_STREAMS + 1,
        struct.pack(">L", f.Code.REFUSED_STREAM),
    )
    assert len(echo.held) == MAX_STREAMS


async def test_a_drain_lets_calls_finish() -> None:
    connection, wire, echo = begun()
    echo.holds = True
    connection.data_received(request(1, b"slow"))
    connection.drain()
    assert wire.frames()[0][0] == f.Type.GOAWAY
    connection.data_received(request(3, b"late"))
    assert wire.frames()[-1][:3] == (f.Type.RST_STREAM, 0, 3)
    assert not wire.closed
    held, stream, body = echo.held[0]
    held.respond(stream, body)
    held.flush()
    assert content(wire.frames(), 1)[5:] == b"slow"
    assert wire.closed


async def test_any_bytes_end_in_frames_or_a_close() -> None:
    chance = random.Random(3)
    valid = b"".join(request(2 * n + 1, b"x" * n) for n in range(5)) + f.settings({}) + f.window_update(0, 5)
    for _ in range(2_000):
        connection, wire, _ = begun()
        data = bytearray(valid)
        for _ in range(chance.randrange(1, 6)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        if chance.random() < 0.3:
            del data[chance.randrange(len(data)) :]
        connection.data_received(bytes(data))
        wire.frames()


@pytest.fixture
async def port() -> AsyncIterator[int]:
    echo = Echo()
    server = await asyncio.get_running_loop().create_server(lambda: Connection(echo), "127.0.0.1", 0)
    async with server:
        yield server.sockets[0].getsockname()[1]


@pytest.mark.node
@pytest.mark.skipif(H2SPEC is None, reason="needs h2spec: make test-tools")
@pytest.mark.slow
async def test_h2spec_finds_nothing(port: int) -> None:
    command = (str(H2SPEC), "-h", "127.0.0.1", "-p", str(port), "-o", str(int(patient(2))))
    run = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    output = (await run.communicate())[0].decode()
    failed = {line.strip() for line in output.splitlines() if line.strip().startswith(FAILED)}
    assert "145 tests" in output
    assert [line for line in failed if NEVER_EXCEEDED not in line] == [], output


async def test_held_and_empty_requests_count_until_they_are_reset() -> None:
    calls = Echo()
    calls.take_turn = lambda _: False
    connection = Connection(calls)
    connection.connection_made(Wire())
    connection.data_received(f.PREFACE + f.settings({}))
    connection.data_received(request(1, bytes(10_000)) + f.frame(f.Type.HEADERS, f.Flag.END_HEADERS, 3, HEADERS))
    assert calls.budget.used > 12_000
    connection.data_received(f.reset(1, f.Code.CANCEL) + f.reset(3, f.Code.CANCEL))
    assert calls.budget.used == 0
    assert not connection._held
