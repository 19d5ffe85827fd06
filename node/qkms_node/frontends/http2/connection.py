"""One HTTP/2 connection with unary gRPC calls: reads frames, keeps the streams' states, and enforces limits.

A complete request goes to `Calls.begin`, which answers with `respond` or `refuse`, at once or later. Errors end a
stream or the connection as RFC 9113 says. There are limits on what a peer can make this node hold or do: streams,
headers, bodies, unread responses, and frames that advance no request, as in rapid resets and floods of PING
or SETTINGS.

All frames pass through one queue, so none overtakes a response that waits for `flush`.
"""

import asyncio
from typing import Protocol, cast

import grpc

from qkms_node.api.caller import Caller
from qkms_node.api.errors import rich_status, status_code
from qkms_node.api.limiter import Budget
from qkms_node.api.turns import Turns
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.connection import ListenerProtocol
from qkms_node.frontends.http2.frames import (
    HEADER_BYTES,
    MAX_FRAME,
    PREFACE,
    Code,
    ConnectionFault,
    Flag,
    Setting,
    StreamFault,
    Type,
    frame,
    goaway,
    header,
    number,
    read_settings,
    reset,
    settings,
    unpadded,
    window_update,
)
from qkms_node.frontends.http2.headers import MAX_BLOCK, Head, Headers
from qkms_node.frontends.http2.sending import Sender, refusal
from qkms_node.frontends.http2.streams import Stream
from qkms_node.frontends.messages import MAX_MESSAGE_BYTES

MAX_STREAMS = 2_000
"""Above a principal's default share of calls, so that its hanging changes do not hold back its urgent ones."""
MAX_BODY = MAX_MESSAGE_BYTES + 5
STREAM_WINDOW = 1 << 20
CONNECTION_WINDOW = 8 << 20
MAX_UNREAD = 4 << 20
"""Bytes of responses that wait for the peer's flow control; above this, further calls wait too."""
STREAM_BYTES = 1_024
"""The memory of a stream besides its request."""
MAX_IDLE_FRAMES = MAX_STREAMS
"""Frames within IDLE_S that advanced no request. A client may give up all its calls at once."""
IDLE_S = 10.0
UPDATES_PER_FRAME = 4
"""Further such frames for each DATA frame sent: a peer may widen two windows after every part that it reads."""
_LAYOUT = Flag.END_HEADERS | Flag.PADDED | Flag.PRIORITY
"""Flags that say how a HEADERS frame is laid out. Almost every request sets only END_HEADERS."""
MAX_RESET = MAX_STREAMS
"""Reset streams that are remembered, because frames may still arrive for them."""


class Calls(Protocol):
    """Handles the requests of all connections."""

    budget: Budget
    """Unfinished requests and unread responses count here."""

    def unserved(self, path: str) -> str:
        """Why there is no such method; empty if there is."""
        ...

    def take_bytes(self, connection: Connection, stream: Stream, size: int) -> None:
        """Counts more bytes of a waiting request in `budget`. Raises QkmsError if they do not fit."""
        ...

    def take_turn(self, connection: Connection) -> bool:
        """Whether a call may begin now. If not, calls `resume_calls` later."""
        ...

    def begin(self, connection: Connection, stream: Stream, body: bytes) -> None:
        """Handles a complete request; `body` is its gRPC message without the prefix."""
        ...

    def refuse(self, connection: Connection, stream: Stream, error: QkmsError) -> None:
        """Fails a request that has not begun, at once or later."""
        ...

    def abandon(self, stream: Stream) -> None:
        """Ends a request whose caller no longer waits for it."""
        ...


class Connection(ListenerProtocol):
    """Speaks HTTP/2 over one transport."""

    def __init__(self, calls: Calls, turns: Turns | None = None) -> None:
        self.turns = turns
        self._calls = calls
        self._headers = Headers()
        self._sender = Sender()
        self._streams: dict[int, Stream] = {}
        self._buffer = b""
        self._unsent: list[bytes] = []
        self._has_preface = False
        self._last = 0
        self._block: tuple[int, int, bytearray] | None = None  # stream, flags and content of unfinished headers
        self._was_reset: dict[int, None] = {}
        self._skipped: list[range] = []
        self._depends_on_itself = False
        self._received = 0
        self._held: dict[int, Stream] = {}  # complete requests that wait for a turn, or until the peer reads
        self._idle_frames = 0
        self._idle_since = 0.0
        self._sent_before = 0
        self._buffering: dict[int, Stream] = {}  # requests that are unfinished or held
        self._counted = 0  # in `calls.budget`
        self._draining = self._blocked = self.gone = False
        self.caller = Caller("crypto")
        self.transport: asyncio.Transport

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Sends the server's connection preface."""
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports are of no common type
        self.caller = transport.get_extra_info("caller", self.caller)
        mine = {
            Setting.MAX_CONCURRENT_STREAMS: MAX_STREAMS,
            Setting.INITIAL_WINDOW_SIZE: STREAM_WINDOW,
            Setting.MAX_HEADER_LIST_SIZE: MAX_BLOCK,
        }
        self._write(settings(mine) + window_update(0, CONNECTION_WINDOW - 65_535))

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancels the calls in progress."""
        if self.gone:
            return
        self.gone = True
        for number_ in list(self._streams):
            self._abandon(number_)
        self._count_bytes()

    def pause_writing(self) -> None:
        """Reads nothing more while the peer does not read."""
        self._blocked = True
        if not self.transport.is_closing():
            self.transport.pause_reading()

    def resume_writing(self) -> None:
        """Resumes reading."""
        self._blocked = False
        self._count_bytes()
        if not self.transport.is_closing():
            self.transport.resume_reading()

    def data_received(self, data: bytes) -> None:
        """Handles all complete frames."""
        if self.gone:
            return
        data = self._buffer + data if self._buffer else data
        at = 0
        try:
            if not self._has_preface:
                at = self._read_preface(data)
                if not at:
                    return
            while len(data) - at >= HEADER_BYTES:
                size, kind, flags, stream = header(data, at)
                if size > MAX_FRAME:
                    raise ConnectionFault(Code.FRAME_SIZE_ERROR, f"a frame of {size} bytes")
                end = at + HEADER_BYTES + size
                if end > len(data):
                    break
                payload = data[at + HEADER_BYTES : end]
                at = end
                try:
                    self._frame(kind, flags, stream, payload)
                except StreamFault as fault:
                    self._reset(fault.stream, fault.code)
        except ConnectionFault as fault:
            self._fail(fault)
            return
        self._buffer = data[at:]
        self._write()
        self._count_bytes()

    # Called by `Calls`.

    def respond(self, stream: Stream, body: bytes) -> None:
        """Ends a call. Its frames wait for `flush` at most, so that many can be written together."""
        if not self.gone and self._remove(stream.number) is not None:
            self._unsent.append(self._sender.response(stream.number, body))

    def refuse(self, stream: Stream, status: grpc.StatusCode, text: str, details: bytes = b"") -> None:
        """Like `respond`, with an error."""
        if not self.gone and self._remove(stream.number) is not None:
            self._sender.forget(stream.number)
            self._unsent.append(refusal(stream.number, status.value[0], text, details))

    def fail(self, stream: Stream, error: QkmsError) -> None:
        """Like `refuse`, with the details of an error."""
        self.refuse(stream, status_code(error), error.message, rich_status(error))

    def expire(self, stream: Stream) -> None:
        """Abandons a call at its deadline, even if its caller does not cancel it."""
        self._calls.abandon(stream)
        self.refuse(stream, grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
        self.flush()

    def flush(self) -> None:
        """Writes the queued frames, and closes the connection after the last call of a drain."""
        self._write()
        self._count_bytes()
        self._finish()

    def drain(self) -> None:
        """Accepts no further calls, and closes once those in progress are answered."""
        if not self.gone and not self._draining:
            self._draining = True
            self._write(goaway(self._last, Code.NO_ERROR, "this node is stopping"))
            self._finish()

    def _count_bytes(self) -> None:
        """Updates the caller's memory budget with the bytes that this connection now holds."""
        if not (self._counted or self._buffering or self._blocked or self._sender.waiting_bytes):
            return
        held = self._sender.waiting_bytes + (self.transport.get_write_buffer_size() if self._blocked else 0)
        if self._buffering:
            held += sum(STREAM_BYTES + len(stream.body) for stream in self._buffering.values())
        if change := (0 if self.gone else held) - self._counted:
            self._calls.budget.add(self.caller.principal, change)
            self._counted += change

    def _finish(self) -> None:
        if self._draining and not self._streams and not self._sender.waiting_bytes:
            self.transport.close()

    def _fail(self, fault: ConnectionFault) -> None:
        self._write(goaway(self._last, fault.code, str(fault)))
        self.transport.close()
        self.connection_lost(None)

    def _reset(self, number_: int, code: Code) -> None:
        self._abandon(number_)
        self._sender.forget(number_)
        self._ignore_rest(number_)
        self._write(reset(number_, code))
        self.resume_calls()

    def _ignore_rest(self, number_: int) -> None:
        """Frames of a request that has ended early are ignored."""
        self._was_reset[number_] = None
        if len(self._was_reset) > MAX_RESET:
            del self._was_reset[next(iter(self._was_reset))]

    # Frames.

    def _read_preface(self, data: bytes) -> int:
        """Checks the preface; returns where the frames begin, or 0 if more data is needed."""
        if not PREFACE.startswith(data[: len(PREFACE)]):
            raise ConnectionFault(Code.PROTOCOL_ERROR, "this listener speaks HTTP/2 only")
        if len(data) < len(PREFACE) + HEADER_BYTES:
            self._buffer = data
            return 0
        if data[len(PREFACE) + 3] != Type.SETTINGS:
            raise ConnectionFault(Code.PROTOCOL_ERROR, "the preface lacks SETTINGS")
        self._has_preface = True
        self._buffer = b""
        return len(PREFACE)

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if self._block is not None and (kind != Type.CONTINUATION or stream != self._block[0]):
            raise ConnectionFault(Code.PROTOCOL_ERROR, "another frame between parts of headers")
        if kind != Type.DATA or not payload:
            self._count_idle()
        match kind:
            case Type.DATA:
                self._data(flags, stream, payload)
            case Type.HEADERS:
                self._open(flags, stream, payload)
            case Type.CONTINUATION:
                if self._block is None:
                    raise ConnectionFault(Code.PROTOCOL_ERROR, "CONTINUATION without headers")
                self._continue(flags, payload)
            case Type.RST_STREAM:
                self._require_size(payload, 4)
                self._require_opened(stream, "RST_STREAM")
                self._sender.forget(stream)
                self._abandon(stream)
                self.resume_calls()
            case Type.WINDOW_UPDATE:
                self._require_size(payload, 4)
                if stream:
                    self._require_opened(stream, "WINDOW_UPDATE")
                self._write(self._sender.update_window(stream, number(payload), stream in self._streams))
                self.resume_calls()
            case Type.SETTINGS:
                self._settings(flags, stream, payload)
            case Type.PING:
                self._require_stream_zero(stream, "PING")
                self._require_size(payload, 8)
                if not flags & Flag.ACK:
                    self._write(frame(Type.PING, Flag.ACK, 0, payload))
            case Type.PRIORITY:
                if not stream:
                    raise ConnectionFault(Code.PROTOCOL_ERROR, "PRIORITY on stream 0")
                if len(payload) != 5:
                    raise StreamFault(stream, Code.FRAME_SIZE_ERROR, "invalid PRIORITY frame size")
                if number(payload) == stream:
                    raise StreamFault(stream, Code.PROTOCOL_ERROR, "a stream that depends on itself")
            case Type.GOAWAY:
                self._require_stream_zero(stream, "GOAWAY")
            case Type.PUSH_PROMISE:
                raise ConnectionFault(Code.PROTOCOL_ERROR, "a client cannot push")

    def _count_idle(self) -> None:
        """Counts frames that cost work but advance no request. Raises ConnectionFault for a flood."""
        self._idle_frames += 1
        if self._idle_frames <= MAX_IDLE_FRAMES:
            return
        answered = self._sender.data_frames - self._sent_before
        if self._idle_frames > MAX_IDLE_FRAMES + UPDATES_PER_FRAME * answered:
            now = asyncio.get_running_loop().time()
            if now < self._idle_since + IDLE_S:
                raise ConnectionFault(Code.ENHANCE_YOUR_CALM, "too many frames without a request")
            self._idle_since = now
            self._reset_idle_count()

    def _reset_idle_count(self) -> None:
        self._idle_frames = 0
        self._sent_before = self._sender.data_frames

    def _data(self, flags: int, number_: int, payload: bytes) -> None:
        self._received += len(payload)
        self._credit()
        stream = self._streams.get(number_)
        content = unpadded(payload, flags)
        if stream is None or stream.complete:
            self._require_opened(number_, "DATA")
            if number_ in self._was_reset:
                return
            raise StreamFault(number_, Code.STREAM_CLOSED, "DATA on a closed stream")
        stream.body += content
        if len(stream.body) > MAX_BODY:
            too_large = f"the message is larger than max {MAX_BODY - 5} bytes"
            stream.body = bytearray()
            self.refuse(stream, grpc.StatusCode.RESOURCE_EXHAUSTED, too_large)
            self._ignore_rest(number_)
            # The caller has grpcio's response by now. This only adds the audit record that `rpc.listen` writes.
            self._calls.refuse(self, stream, InvalidField("request", f"is larger than {MAX_MESSAGE_BYTES} bytes"))
        elif flags & Flag.END_STREAM:
            self._complete(stream)
        else:
            self._charge(stream, len(content))

    def _charge(self, stream: Stream, size: int) -> bool:
        """Counts more bytes of a request that has to wait. Returns False if it refuses the request instead."""
        try:
            self._calls.take_bytes(self, stream, size)
        except QkmsError as error:
            self._buffering.pop(stream.number, None)
            stream.body = bytearray()
            stream.complete = True
            self._ignore_rest(stream.number)
            self._calls.refuse(self, stream, error)
            return False
        self._counted += size
        self._buffering[stream.number] = stream
        return True

    def _remove(self, number_: int) -> Stream | None:
        """Forgets a stream, and what has arrived of it."""
        self._held.pop(number_, None)
        self._buffering.pop(number_, None)
        stream = self._streams.pop(number_, None)
        if stream is not None:
            stream.release()
        return stream

    def _abandon(self, number_: int) -> None:
        if (stream := self._streams.get(number_)) is not None:
            self._calls.abandon(stream)
            self._remove(number_)

    def _credit(self) -> None:
        """Sends a WINDOW_UPDATE for the connection once half of its window is used.

        It sends none while requests are held back, so that the window limits their memory.
        """
        if self._received >= CONNECTION_WINDOW // 2 and not self._held:
            self._write(window_update(0, self._received))
            self._received = 0

    def _open(self, flags: int, stream: int, payload: bytes) -> None:
        if not stream % 2:
            raise ConnectionFault(Code.PROTOCOL_ERROR, "headers on a stream that a client cannot open")
        if stream > self._last and flags & _LAYOUT == Flag.END_HEADERS:
            self._begin(stream, flags, self._headers.read(payload))
            return
        block = unpadded(payload, flags)
        if flags & Flag.PRIORITY:
            if len(block) < 5:
                raise ConnectionFault(Code.FRAME_SIZE_ERROR, "HEADERS without their priority")
            self._depends_on_itself = number(block) == stream
            block = block[5:]
        self._block = stream, flags, bytearray()
        self._continue(flags, block)

    def _continue(self, flags: int, part: bytes) -> None:
        assert self._block is not None
        stream, first, block = self._block
        block += part
        if len(block) > MAX_BLOCK:
            raise ConnectionFault(Code.ENHANCE_YOUR_CALM, f"headers of more than {MAX_BLOCK} bytes")
        if not flags & Flag.END_HEADERS:
            return
        self._block = None
        known = self._streams.get(stream)
        if self._depends_on_itself:
            self._depends_on_itself = False
            self._headers.read_trailers(bytes(block))  # keeps the compression in step
            self._last = max(self._last, stream)
            raise StreamFault(stream, Code.PROTOCOL_ERROR, "a stream that depends on itself")
        if known is None and stream > self._last:
            self._begin(stream, first, self._headers.read(bytes(block)))
            return
        fault = self._headers.read_trailers(bytes(block))
        if known is None or known.complete:
            if stream in self._was_reset:
                return
            if any(stream in skipped for skipped in self._skipped):
                raise ConnectionFault(Code.PROTOCOL_ERROR, "stream id lower than a previous one")
            raise ConnectionFault(Code.STREAM_CLOSED, "headers on a closed stream")
        if fault or not first & Flag.END_STREAM:
            raise StreamFault(stream, Code.PROTOCOL_ERROR, fault or "headers within a request")
        self._complete(known)

    def _begin(self, number_: int, flags: int, head: Head) -> None:
        if number_ > self._last + 2 and len(self._skipped) < MAX_RESET:
            self._skipped.append(range(self._last + 1, number_))
        self._last = number_
        stream = Stream(number_, head)
        if head.fault:
            raise StreamFault(number_, Code.PROTOCOL_ERROR, head.fault)
        if self._draining or len(self._streams) >= MAX_STREAMS:
            raise StreamFault(number_, Code.REFUSED_STREAM, "no further calls")
        self._streams[number_] = stream
        if head.is_grpc and (why := self._calls.unserved(head.path)):
            # At once: the client may wait for an answer before it sends anything.
            self.refuse(stream, grpc.StatusCode.UNIMPLEMENTED, why)
            self._ignore_rest(number_)
        elif flags & Flag.END_STREAM:
            self._complete(stream)
        elif self._buffering:
            self._charge(stream, STREAM_BYTES)
        else:  # its message usually follows at once; otherwise `_count_bytes` counts it
            self._buffering[number_] = stream

    def _complete(self, stream: Stream) -> None:
        stream.complete = True
        self._reset_idle_count()
        body = stream.body
        if stream.head.length is not None and stream.head.length != len(body):
            raise StreamFault(stream.number, Code.PROTOCOL_ERROR, "content-length does not match the content")
        if not stream.head.is_grpc:
            self._remove(stream.number)
            self._write(self._sender.not_grpc(stream.number))
        elif len(body) < 5 or int.from_bytes(body[1:5], "big") != len(body) - 5:
            self.refuse(stream, grpc.StatusCode.INTERNAL, "a unary call has one message")
        elif body[0]:
            self.refuse(stream, grpc.StatusCode.UNIMPLEMENTED, "compressed messages are not supported")
        elif self._held or not self._may_start():
            if self._charge(stream, min(len(body), MAX_FRAME)):  # its last frame
                self._held[stream.number] = stream
        else:
            self._start(stream)

    def _may_start(self) -> bool:
        return self._sender.waiting_bytes <= MAX_UNREAD and self._calls.take_turn(self)

    def _start(self, stream: Stream) -> None:
        self._buffering.pop(stream.number, None)
        body = bytes(memoryview(stream.body)[5:])
        stream.body = bytearray()
        self._calls.begin(self, stream, body)

    def resume_calls(self) -> None:
        """Begins the calls that are held, as far as they may."""
        while self._held and self._may_start():
            self._start(self._held.pop(next(iter(self._held))))
        self._credit()

    def _settings(self, flags: int, stream: int, payload: bytes) -> None:
        self._require_stream_zero(stream, "SETTINGS")
        if flags & Flag.ACK:
            self._require_size(payload, 0)
            return
        for name, value in read_settings(payload):
            if name == Setting.ENABLE_PUSH and value > 1:
                raise ConnectionFault(Code.PROTOCOL_ERROR, "ENABLE_PUSH out of range")
            if name == Setting.INITIAL_WINDOW_SIZE:
                self._sender.resize(value)
            if name == Setting.MAX_FRAME_SIZE:
                self._sender.resize_frames(value)
        self._write(frame(Type.SETTINGS, Flag.ACK, 0, b"") + self._sender.released())
        self.resume_calls()

    def _write(self, data: bytes = b"") -> None:
        """Writes the queued frames, followed by `data`."""
        if self._unsent:
            data = b"".join((*self._unsent, data))
            self._unsent.clear()
        if data and not self.gone:
            self.transport.write(data)

    def _require_opened(self, stream: int, what: str) -> None:
        """Raises ConnectionFault for a stream that was never opened."""
        if not stream or stream > self._last:
            raise ConnectionFault(Code.PROTOCOL_ERROR, f"{what} on a stream that was not opened")

    @staticmethod
    def _require_stream_zero(stream: int, what: str) -> None:
        if stream:
            raise ConnectionFault(Code.PROTOCOL_ERROR, f"{what} on a stream")

    @staticmethod
    def _require_size(payload: bytes, size: int) -> None:
        if len(payload) != size:
            raise ConnectionFault(Code.FRAME_SIZE_ERROR, "invalid frame size")
