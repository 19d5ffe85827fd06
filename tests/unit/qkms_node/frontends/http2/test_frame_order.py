"""Responses arrive whole and in order, however they interleave with the peer's flow control.

The peer is the h2 library, which raises an error for a frame that is out of order or exceeds a window.
"""

import random
from collections import defaultdict

import pytest
from h2 import events
from h2.connection import H2Connection
from h2.settings import SettingCodes

from protocols.http2_connection import Echo, Wire, begun, content, request
from qkms_node.frontends.http2 import frames as f
from qkms_node.frontends.http2.connection import MAX_UNREAD, Connection
from qkms_node.frontends.http2.sending import message

HEADERS = {
    ":method": "POST",
    ":scheme": "https",
    ":authority": "node",
    ":path": "/a/B",
    "content-type": "application/grpc",
}


class Schedule:
    """A client and a connection. Each public method is a step that may come at any time."""

    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.calls = Echo()
        self.wire = Wire()
        self.client = H2Connection()
        self.calls.holds = True
        self.connection = Connection(self.calls)
        self.connection.connection_made(self.wire)
        self.client.initiate_connection()
        self.expected = {}
        self.received = defaultdict(bytes)
        self.open = set()
        self.is_settled = False

    def call(self):
        self.open.add(stream := self.client.get_next_available_stream_id())
        self.client.send_headers(stream, HEADERS.items())
        self.client.send_data(stream, message(b""), end_stream=True)

    def respond(self):
        if held := self.calls.held:
            _, stream, _ = held.pop(self.chance.randrange(len(held)))
            body = self.chance.randbytes(self.chance.choice((0, 100, 20_000, 100_000)))
            self.expected[stream.number] = message(body)
            self.connection.respond(stream, body)

    def flush(self):
        self.connection.flush()

    def widen(self):
        stream = self.chance.choice((None, self.chance.choice((None, *sorted(self.open)))))
        self.client.increment_flow_control_window(self.chance.choice((1, 5_000, 70_000)), stream)

    def resize(self):
        if self.is_settled:  # h2 follows one change at a time
            self.is_settled = False
            self.client.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: self.chance.choice((0, 999, 200_000))})

    def deliver(self):
        self.connection.data_received(self.client.data_to_send())

    def read(self):
        data = self.wire.written
        self.wire.written = b""
        for event in self.client.receive_data(data):
            assert not isinstance(event, events.StreamReset | events.ConnectionTerminated)
            if isinstance(event, events.DataReceived):
                self.received[event.stream_id] += event.data
            elif isinstance(event, events.StreamEnded):
                self.open.remove(event.stream_id)
            elif isinstance(event, events.SettingsAcknowledged):
                self.is_settled = True


async def test_generated_schedules():
    for seed in range(60):
        run = Schedule(seed)
        steps = run.call, run.respond, run.flush, run.widen, run.resize, run.deliver, run.deliver, run.read
        for step in run.chance.choices(steps, k=80):
            step()
        for stream in (None, *run.open):
            run.client.increment_flow_control_window(1 << 24, stream)
        run.deliver()
        while run.calls.held:
            run.respond()
        run.flush()
        run.read()
        assert (run.open, run.received == run.expected, run.calls.budget.used) == (set(), True, 0), f"seed {seed}"


@pytest.mark.parametrize("end", [Connection.drain, lambda peer: peer.data_received(f.window_update(0, 0))])
async def test_queued_response_is_written_before_the_close(end):
    connection, wire, echo = begun()
    echo.holds = True
    connection.data_received(request(1, b"last"))
    connection.respond(*echo.held[0][1:])
    end(connection)
    assert wire.closed
    assert content(wire.frames(), 1) == message(b"last")


async def test_held_calls_begin_when_settings_open_the_window():
    connection, wire, _ = begun({f.Setting.INITIAL_WINDOW_SIZE: 0})
    body = bytes(MAX_UNREAD // 10)
    connection.data_received(f.window_update(0, 1 << 24) + b"".join(request(2 * n + 1, body) for n in range(12)))
    connection.data_received(f.settings({f.Setting.INITIAL_WINDOW_SIZE: 1 << 20}))
    assert content(wire.frames(), 23) == message(body)
