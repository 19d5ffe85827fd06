"""Runs a node's consensus engine in its simulated process, and connects it to the simulated network."""

import asyncio
import random
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from math import inf

from qkms.pki.identifiers import split_certificates
from qkms.tls import Chain
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_chaos.simulation.network import Network
from qkms_node.consensus.model.fence import Visit
from qkms_node.consensus.model.files import make_folder
from qkms_node.consensus.model.messages import Greeting, Hello, KeyOffer, KeyResponse, Message
from qkms_node.consensus.net.frames import FrameReader, frame
from qkms_node.consensus.raft.snapshots import Pause
from qkms_node.consensus.ticker import Ended, Member, Submitted, Ticker
from qkms_node.ledger.members.cluster_version import SUPPORTED

WAKE_S = 0.0005
"""What arrives within this time is handled in one step."""

TRUST_CHECK_S = 1.0


class Absent:
    """The endpoint of a machine on which no engine runs."""

    reachable = False

    def admits(self, peer: str) -> bool:
        return False

    def refused(self, peer: str) -> None: ...
    def opened(self, peer: str, connection: int) -> None: ...
    def closed(self, peer: str) -> None: ...
    def arrived(self, peer: str, connection: int, data: bytes) -> None: ...


class Engine:
    """Replaces `TickThread` and its `Mesh`. Messages pass the real codec, without TLS and link keys.

    As in the mesh, a peer whose certificate is revoked cannot connect, and loses its connection within a second.
    """

    ticker: Ticker
    encrypted_peers: frozenset[str] = frozenset()

    def __init__(
        self,
        runtime: Runtime,
        network: Network,
        member: Member,
        started: Callable[[BaseException | None], None],
        ended: Ended,
        stopped: Callable[[BaseException | None], None],
    ) -> None:
        self._runtime = runtime
        self._process = runtime.current
        self._network = network
        self._member = member
        self._on_started = started
        self._on_ended = ended
        self._on_stopped = stopped
        self._rng = random.Random()  # noqa: S311
        self._events: deque[Callable[[], None]] = deque()
        self._readers: dict[str, FrameReader] = {}
        self._admitted: frozenset[str] = frozenset()
        self._survivor: str | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._due_s = 0.0
        self._trust_check_s = 0.0
        root, *_ = split_certificates(member.tls.ca.read_bytes())
        self._chain = Chain((*split_certificates(member.tls.certificate.read_bytes()), root), inf)
        self._busy_until = 0.0
        self._worker_free_s = 0.0
        self._alive = False
        self.versions: dict[str, int] = {}
        self.groups: dict[str, str] = {}

    # The interface of TickThread.

    def start(self) -> None:
        try:
            make_folder(self._member.data_dir)
            self.ticker = Ticker(self._member, self, self._in_background, self._on_ended)
        except Exception as error:
            self._on_started(error)
            return
        self._alive = True
        self._network.attach(self._process.name, self)
        self._on_started(None)
        self._plan(0.0)

    def submit(self, item: Submitted) -> None:
        self.ticker.inbox.append(item)
        self._plan(WAKE_S)

    def is_alive(self) -> bool:
        return self._alive

    def request_stop(self) -> None:
        self._stop(None)

    def join(self, timeout_s: float) -> None:
        """Does nothing: `request_stop` has stopped it."""

    def _plan(self, delay_s: float) -> None:
        delay_s = max(delay_s, self._busy_until - self._runtime.now)
        due_s = self._runtime.now + delay_s
        if self._timer is not None:
            if self._due_s <= due_s:
                return
            self._timer.cancel()
        self._due_s = due_s
        self._timer = self._process.post(self._step, delay_s)

    def _step(self) -> None:
        self._timer = None
        if self._alive and not self._runtime.loop.ending:
            self._busy_until = self._runtime.loop.run_as_thread(self._tick)

    def _tick(self) -> None:
        try:
            self._drop_revoked()
            while self._events:
                self._events.popleft()()
            self._plan(self.ticker.step())
        except Exception as error:
            self.ticker.report_fatal(error)
            self._stop(error)

    def _drop_revoked(self) -> None:
        if self._runtime.now >= self._trust_check_s:
            self._trust_check_s = self._runtime.now + TRUST_CHECK_S
            for peer in filter(self._is_revoked, self._readers):
                self._network.drop(self._process.name, peer, silently=False)

    def _is_revoked(self, peer: str) -> bool:
        other = self._network.get_endpoint(peer)
        return isinstance(other, Engine) and bool(self._member.tls.explain_refusal(peer, other._chain))

    def _stop(self, fault: Exception | None) -> None:
        if not self._alive:
            return
        self._alive = False
        try:
            self.ticker.end(fault, lambda: None)
        except Exception as error:
            fault = fault or error
        self._network.vanish(self._process.name, silently=False)
        self._on_stopped(fault)

    def _in_background[T](self, work: Callable[[Pause], T], done: Callable[[T | BaseException], None]) -> None:
        def run() -> None:
            if not self._alive:
                return
            result: T | BaseException
            try:
                result = work(lambda: None)
            except Exception as error:
                result = error
            self._process.post(partial(self.submit, lambda _: done(result)), delay_s)

        now = self._runtime.now
        delay_s = self._runtime.threads.draw_delay()
        begin_s = max(now, self._worker_free_s) + self._rng.uniform(0, 0.02)
        self._worker_free_s = begin_s + delay_s
        self._process.post(run, begin_s - now)

    # The interface of Mesh.

    def send(self, peer: str, messages: list[Message]) -> None:
        if peer in self._readers:
            self._network.send(self._process.name, peer, b"".join(map(frame, messages)))

    def admit(self, members: Mapping[str, str]) -> None:
        gone = self._admitted - members.keys()
        self._admitted = frozenset(members)
        for peer in sorted(gone):
            self._network.drop(self._process.name, peer, silently=False)

    def halt(self, survivor: str | None) -> None:
        self._survivor = survivor
        for peer in sorted(self._admitted) if survivor else ():
            self._network.drop(self._process.name, peer, silently=False)

    def flush(self) -> None:
        """Does nothing: `send` has sent everything."""

    # The endpoint in the network.

    @property
    def reachable(self) -> bool:
        return self._alive and not (self._process.dead or self._process.paused)

    def admits(self, peer: str) -> bool:
        return peer in self._admitted and self._survivor in (None, peer) and not self._is_revoked(peer)

    def refused(self, peer: str) -> None:
        self._post(self._answer, peer)

    def _answer(self, peer: str) -> None:
        me = self._process.name
        is_admitted = peer in self._admitted
        if not is_admitted:
            self.ticker.on_unknown(peer)
        claim = self.ticker.on_visit(Visit(peer, is_admitted, self._is_revoked(peer), SUPPORTED))
        if claim is not None and isinstance(caller := self._network.get_endpoint(peer), Engine):
            caller._post(caller.ticker.on_claim, me, claim)

    def opened(self, peer: str, connection: int) -> None:
        self._post(self._connect, peer)

    def closed(self, peer: str) -> None:
        self._post(self._disconnect, peer)

    def arrived(self, peer: str, connection: int, data: bytes) -> None:
        self._post(self._receive, peer, data)

    def _post(self, event: Callable[..., None], *arguments: object) -> None:
        self._events.append(partial(event, *arguments))
        self._plan(WAKE_S)

    def _connect(self, peer: str) -> None:
        member = self._member
        if peer not in self._admitted or self._survivor:  # removed while the connection was opening
            self._network.drop(member.node_id, peer, silently=False)
            return
        self._readers[peer] = FrameReader(member.limits.frame_bytes)
        self._readers[peer].feed(frame(Hello(member.cluster_id, peer, member.node_id)))
        self.versions = dict.fromkeys(self._readers, SUPPORTED)
        self.ticker.on_connected(peer)

    def _disconnect(self, peer: str) -> None:
        if self._readers.pop(peer, None) is not None:
            self.versions = dict.fromkeys(self._readers, SUPPORTED)
            self.ticker.on_disconnected(peer)

    def _receive(self, peer: str, data: bytes) -> None:
        for message in self._readers[peer].feed(data) if peer in self._readers else ():
            assert not isinstance(message, Greeting | KeyOffer | KeyResponse)
            self.ticker.on_message(peer, message)
