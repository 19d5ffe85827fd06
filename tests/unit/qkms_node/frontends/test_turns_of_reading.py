"""A connection reads only in its principal's turn, and is not polled while it waits for long."""

import asyncio
import socket
import time
from types import SimpleNamespace

from basics.eventually import eventually
from qkms_node.api import turns
from qkms_node.api.caller import Caller
from qkms_node.frontends.connection import Connection, ListenerProtocol


class Recorder(ListenerProtocol):
    def __init__(self):
        self.turns = turns.Turns()
        self.received = []

    def data_received(self, data):
        self.received.append(data)


async def test_a_connection_of_an_overdrawn_principal_joins_the_queue(monkeypatch):
    near, far = socket.socketpair()
    owner = SimpleNamespace(authenticate=lambda *_: True, closed=lambda _: None)
    connection = Connection(owner, near, ("127.0.0.1", 1))
    protocol = Recorder()
    connection.serve(protocol, Caller("crypto", "bob"), None)
    connection.authenticate("bob")
    with far:
        protocol.turns.charge(("bob", "input"), time.perf_counter() - 86_400)
        far.send(b"request")
        await eventually(lambda: not connection.is_reading())
        assert protocol.received == []
        monkeypatch.setattr(turns, "TURN_S", 1e9)
        await eventually(lambda: protocol.received == [b"request"])
        connection.abort()
        await asyncio.sleep(0)
