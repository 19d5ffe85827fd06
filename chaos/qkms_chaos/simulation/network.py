"""Connections between simulated nodes: ordered bytes that can be delayed, blocked, cut or left half open.

As with real routes, each end tracks the connection separately. One end may have closed it while the other still
sends, and data sent before is delivered while the other end keeps the connection. A blocked direction holds
messages back, as TCP does. An end that receives nothing for too long closes the connection.
"""

import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from qkms_chaos.simulation.agenda import Agenda

IDLE_S = 0.9
RETRY_S = 0.06
_OPEN = object()
_CLOSE = object()


class Endpoint(Protocol):
    """A node, as the network sees it."""

    @property
    def reachable(self) -> bool:
        """True if its process is running and not paused."""
        ...

    def admits(self, peer: str) -> bool:
        """True if it accepts a connection to `peer`."""
        ...

    def refused(self, peer: str) -> None:
        """Reports that `peer`, which it does not admit, has dialed."""

    def opened(self, peer: str, connection: int) -> None: ...
    def closed(self, peer: str) -> None: ...
    def arrived(self, peer: str, connection: int, data: bytes) -> None: ...


@dataclass
class _Direction:
    """Data sent by one end and not yet received by the other."""

    waiting: deque[tuple[float, object]] = field(default_factory=deque)
    last_due: float = 0.0
    pumping: bool = False


@dataclass(eq=False)
class _Connection:
    number: int
    ends: tuple[str, str]
    directions: dict[str, _Direction]  # by sender
    heard_at: dict[str, float]
    opened: set[str] = field(default_factory=set)
    gone: set[str] = field(default_factory=set)  # ends whose process has ended

    def other(self, end: str) -> str:
        return self.ends[1] if end == self.ends[0] else self.ends[0]


class Network:
    """All connections. `blocked`: directed pairs without traffic.

    A message takes `latency_s`, and at random up to `slowest_s` more. With `keepalive`, a connection stays open
    without messages while both directions are. `retry_s`: the longest time between two attempts to connect.
    """

    def __init__(
        self,
        agenda: Agenda,
        rng: random.Random,
        names: list[str],
        *,
        latency_s: float = 0.0,
        keepalive: bool = False,
        retry_s: float = RETRY_S,
    ) -> None:
        self.latency_s = latency_s
        self._keepalive = keepalive
        self._retry_s = retry_s
        self._agenda = agenda
        self._rng = rng
        self._names = names
        self._nodes: dict[str, Endpoint] = {}
        self._current: dict[tuple[str, str], _Connection] = {}  # by (owner, peer)
        self._newest: dict[tuple[str, str], _Connection] = {}  # by pair; may not be open yet
        self._numbers = 0
        self.blocked: set[tuple[str, str]] = set()
        self.nearby: set[tuple[str, str]] = set()
        """Directed pairs in one site, whose messages take almost no time."""
        self.taps: list[Callable[[str, str, bytes], None]] = []
        """Each gets the sender, the receiver and the data of all that is sent."""
        self.slowest_s = 0.004
        for position, a in enumerate(names):
            for b in names[position + 1 :]:
                self._plan_attempt(a, b)

    def attach(self, name: str, node: Endpoint) -> None:
        """Registers `node` under `name`."""
        self._nodes[name] = node

    def get_endpoint(self, name: str) -> Endpoint:
        """The node that was last registered under `name`."""
        return self._nodes[name]

    def send(self, sender: str, receiver: str, data: bytes) -> None:
        """Sends on the sender's connection; dropped if it has none."""
        connection = self._current.get((sender, receiver))
        if connection is not None:
            for tap in self.taps:
                tap(sender, receiver, data)
            self._queue(connection, sender, data)

    def drop(self, owner: str, peer: str, *, silently: bool) -> None:
        """Closes the owner's connection to `peer`, which is notified unless `silently`."""
        connection = self._current.pop((owner, peer), None)
        if connection is None:
            return
        self._nodes[owner].closed(peer)
        if not silently:
            self._queue(connection, owner, _CLOSE)

    def vanish(self, name: str, *, silently: bool) -> None:
        """Ends the process of `name`. `silently`: the machine is gone too, so its peers are not notified."""
        for peer in self._names:
            connection = self._current.pop((name, peer), None)
            if connection is not None:
                connection.gone.add(name)
                if not silently:
                    self._queue(connection, name, _CLOSE)
        for connection in self._newest.values():
            if name in connection.ends:
                connection.gone.add(name)

    def reset(self, a: str, b: str) -> None:
        """Breaks the connection and loses all data in transit."""
        for end, other in ((a, b), (b, a)):
            connection = self._current.get((end, other))
            if connection is not None:
                connection.directions[end].waiting.clear()
                self.drop(end, other, silently=True)

    def unblock(self) -> None:
        """Opens all directions; delayed data is delivered."""
        self.blocked.clear()

    def draw_delay(self, sender: str, receiver: str) -> float:
        """The time that a message takes from one machine to another."""
        if (sender, receiver) in self.nearby:
            return self._rng.uniform(0.0001, 0.0005)
        return self.latency_s + self._rng.uniform(0.0003, self.slowest_s)

    def _queue(self, connection: _Connection, sender: str, what: object) -> None:
        direction = connection.directions[sender]
        direction.last_due = max(
            direction.last_due, self._agenda.now + self.draw_delay(sender, connection.other(sender))
        )
        direction.waiting.append((direction.last_due, what))
        self._pump_later(connection, sender, direction.last_due)

    def _pump_later(self, connection: _Connection, sender: str, when: float) -> None:
        direction = connection.directions[sender]
        if not direction.pumping:
            direction.pumping = True
            self._agenda.at(when, lambda: self._pump(connection, sender))

    def _pump(self, connection: _Connection, sender: str) -> None:
        direction = connection.directions[sender]
        direction.pumping = False
        receiver = connection.other(sender)
        while direction.waiting and direction.waiting[0][0] <= self._agenda.now:
            if receiver in connection.gone:
                direction.waiting.clear()
                return
            if (sender, receiver) in self.blocked or not self._nodes[receiver].reachable:
                self._pump_later(connection, sender, self._agenda.now + 0.03)
                return
            self._deliver(connection, sender, receiver, direction.waiting.popleft()[1])
        if direction.waiting:
            self._pump_later(connection, sender, direction.waiting[0][0])

    def _deliver(self, connection: _Connection, sender: str, receiver: str, what: object) -> None:
        node = self._nodes[receiver]
        if receiver in connection.gone:
            return
        if what is _OPEN:
            if (receiver, sender) in self._current:
                self.drop(receiver, sender, silently=True)
            connection.opened.add(receiver)
            connection.heard_at[receiver] = self._agenda.now
            self._current[receiver, sender] = connection
            node.opened(sender, connection.number)
            return
        if self._current.get((receiver, sender)) is not connection:
            return
        connection.heard_at[receiver] = self._agenda.now
        if what is _CLOSE:
            self._current.pop((receiver, sender))
            node.closed(sender)
        else:
            assert isinstance(what, bytes)
            node.arrived(sender, connection.number, what)

    # Opening and closing connections.

    def _plan_attempt(self, a: str, b: str) -> None:
        self._agenda.after(self._rng.uniform(0.2, 1.0) * self._retry_s, lambda: self._attempt(a, b))

    def _attempt(self, a: str, b: str) -> None:
        self._plan_attempt(a, b)
        open_way = (a, b) not in self.blocked and (b, a) not in self.blocked
        for end, other in ((a, b), (b, a)):
            connection = self._current.get((end, other))
            if self._keepalive and open_way and connection is not None and self._is_held(connection, other):
                connection.heard_at[end] = self._agenda.now
            silent_s = 0.0 if connection is None else self._agenda.now - connection.heard_at[end]
            if silent_s > IDLE_S and self._nodes[end].reachable:
                self.drop(end, other, silently=False)
        if ((a, b) in self._current and (b, a) in self._current) or self._is_opening(a, b):
            return
        if not open_way or not (self._nodes[a].reachable and self._nodes[b].reachable):
            return
        if self._nodes[a].admits(b) and self._nodes[b].admits(a):
            self._connect(a, b)
            return
        for end, other in ((a, b), (b, a)):
            if self._nodes[end].admits(other):
                self._nodes[other].refused(end)

    def _is_held(self, connection: _Connection, end: str) -> bool:
        return self._current.get((end, connection.other(end))) is connection

    def _is_opening(self, a: str, b: str) -> bool:
        newest = self._newest.get((a, b))
        if newest is None or newest.gone or len(newest.opened) == 2:
            return False
        return self._agenda.now - min(newest.heard_at.values()) < IDLE_S

    def _connect(self, a: str, b: str) -> None:
        self._numbers += 1
        now = self._agenda.now
        directions = {a: _Direction(), b: _Direction()}
        self._newest[a, b] = connection = _Connection(self._numbers, (a, b), directions, {a: now, b: now})
        self._queue(connection, a, _OPEN)
        self._queue(connection, b, _OPEN)
