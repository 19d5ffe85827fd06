"""The listener of every protocol but grpcio's: accepts, limits connections, does TLS, reloads, and drains.

A protocol gets plaintext through a `Connection`, which names the caller. Timeouts, changed files, and expired or
revoked certificates are found by a periodic sweep, so that requests pay nothing for them.
"""

import asyncio
import errno
import hashlib
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass
from math import inf

import structlog

from qkms.faults import fault
from qkms.net.sockets import open_listeners
from qkms.pki.algorithms import CAPABLE_TLS, PAGE
from qkms.pki.refusals import presents_ml_dsa
from qkms.tls import Chain, Context, Session
from qkms.tls.reload import Reloader
from qkms_node.access.identity import certificate_principal, psk_principal
from qkms_node.access.trust_domains import DomainContext, ForeignChain, read_platform
from qkms_node.api.caller import PSK, Caller
from qkms_node.api.screen import Screen
from qkms_node.config.listeners import ListenerSettings
from qkms_node.errors import Unidentified
from qkms_node.frontends.connection import Connection, ListenerProtocol
from qkms_node.frontends.connection_limit import ConnectionLimit
from qkms_node.telemetry.metrics import ConnectionMetrics

log = structlog.get_logger(__name__)

BACKLOG = 1_024
ACCEPTS_PER_TURN = 16
"""Only one while handshakes wait: a burst then queues in the kernel, and evicts no connection that is next."""
HANDSHAKES_PER_TURN_S = 0.002
"""Once handshakes have taken this long in a turn of the event loop, the others wait for the next turn."""
SWEEP_S = 0.5
EXPIRED_S = 2.0
"""How long a connection stays open after its certificate expired or was revoked, so that a client learns why."""
DRAIN_S = 30.0
"""How long the requests in progress on an idle or expired connection may take to finish."""
MAX_LOGGED = 10
LOG_WINDOW_S = 10.0
_NO_COMMON_SIGNATURE = ("no shared signature algorithms", "no suitable signature algorithm", "no shared cipher")
_OUT_OF_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


@dataclass(slots=True)
class _Tracked:
    """What the sweep knows about a connection. `verified_by`: the last context that trusted `chain`.

    `revoked_at`: Unix time at which the sweep found the certificate revoked.
    """

    active_at: float
    chain: Chain | None = None
    verified_by: Context | None = None
    revoked_at: float = inf


class Listener:
    """Serves `protocol` from `start` to `stop`. Raises TlsFilesError if the files of `settings` are unusable."""

    def __init__(
        self,
        settings: ListenerSettings,
        protocol: Callable[[], ListenerProtocol],
        limit: ConnectionLimit[Connection],
        metrics: ConnectionMetrics,
        screen: Screen | None = None,
    ) -> None:
        self.settings = settings
        self._name = settings.name
        self._protocol = protocol
        self._limit = limit
        self._metrics = metrics
        self._screen = screen or Screen()
        tls = settings.tls
        self._contexts = Reloader(tls.paths, tls.build_context, self._log_unusable) if tls else None
        self._sockets: list[socket.socket] = []
        self._open: dict[Connection, _Tracked] = {}
        self.sweeper: asyncio.Task[None] | None = None
        self._accepting = self._has_deferred = False
        self._handshakes_s = 0.0
        self._log_window_end = 0.0
        self._logged = 0
        self._suppressed = 0
        metrics.observe_open(self._name, self._open.__len__)

    async def start(self) -> int:
        """Returns the port once connections are accepted. Raises OSError."""
        address = self.settings.address
        host, _, port = address.rpartition(":")
        try:
            self._sockets = await asyncio.to_thread(open_listeners, host.strip("[]"), int(port), BACKLOG)
        except OSError as error:
            raise OSError(
                f"{self.settings.field}: {address} cannot be bound: {error.strerror or error}"
            ) from error
        self._resume_accepting()
        self.sweeper = asyncio.create_task(self._sweep_forever(), name=f"listener {self._name}")
        return int(self._sockets[0].getsockname()[1])

    async def stop(self, drain_s: float) -> None:
        """Closes idle connections, and gives requests in progress `drain_s` to finish."""
        self._close_sockets()
        for connection in list(self._open):
            connection.drain()
        end = time.monotonic() + drain_s
        while any(connection.serving for connection in self._open) and time.monotonic() < end:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        for connection in list(self._open):
            connection.abort()
        if self.sweeper is not None:
            self.sweeper.cancel()
            await asyncio.wait([self.sweeper])

    # Accepting.

    def _resume_accepting(self) -> None:
        self._accepting = True
        for listening in self._sockets:
            listening.setblocking(False)
            asyncio.get_running_loop().add_reader(listening.fileno(), self._accept, listening)

    def _pause_accepting(self) -> None:
        self._accepting = False
        for listening in self._sockets:
            asyncio.get_running_loop().remove_reader(listening.fileno())

    def _close_sockets(self) -> None:
        self._pause_accepting()
        while self._sockets:
            self._sockets.pop().close()

    def _accept(self, listening: socket.socket) -> None:
        count = 1 if self._has_deferred else ACCEPTS_PER_TURN
        self._has_deferred = False
        for _ in range(count):
            try:
                sock, peername = listening.accept()
            except OSError as error:
                if error.errno in _OUT_OF_RESOURCES:
                    self._warn("listener.accept_failed", reason=error.strerror)
                    self._pause_accepting()  # until the next sweep: the socket stays readable
                return
            connection = Connection(self, sock, peername)
            self._open[connection] = _Tracked(time.monotonic())
            surplus = self._limit.add(self._name, connection)
            if surplus is not None:
                surplus.drop("full")
            if surplus is connection:
                continue
            if self._contexts is None:
                connection.serve(self._protocol(), Caller(self._name, problem="this listener has no TLS"), None)
            else:
                connection.await_handshake()

    # See connection.Owner.

    def schedule_handshake(self, connection: Connection) -> None:
        """Continues a handshake, or leaves its socket readable for the next turn."""
        if self._handshakes_s > HANDSHAKES_PER_TURN_S:
            self._has_deferred = True
            return
        if not self._handshakes_s:
            asyncio.get_running_loop().call_soon(self._begin_turn)
        assert self._contexts is not None
        begun = time.perf_counter()
        connection.continue_handshake(self._contexts.get_current())
        self._handshakes_s += time.perf_counter() - begun

    def _begin_turn(self) -> None:
        self._handshakes_s = 0.0

    def established(self, connection: Connection) -> None:
        """Identifies the peer, and hands the connection to the protocol."""
        session = connection.session
        tracked = self._open[connection]
        assert session is not None
        self._metrics.handshake_succeeded(self._name, session.group)
        caller, tracked.chain = self._identify(session)
        tracked.verified_by = session.context
        if caller.principal and not connection.authenticate(caller.principal):
            # Before the protocol greets: gRPC clients then back off, while a later refusal leaves calls hanging.
            connection.drop("share")
        else:
            connection.serve(self._protocol(), caller, tracked.chain)

    def _identify(self, session: Session) -> tuple[Caller, Chain | None]:
        chain = session.peer
        context = session.context
        group = session.group
        if identity := session.psk_identity:
            return Caller(self._name, psk_principal(identity), credential=PSK + identity, tls_group=group), chain
        if chain is None:
            return Caller(self._name, problem="there is no client certificate", tls_group=group), None
        try:
            if isinstance(context, DomainContext):
                presented = [chain.certificates[0], *session.unverified_certificates]
                if (verified := context.verify(presented)) is None:
                    raise Unidentified(context.explain_refusal(presented))
                chain = verified
            principal = self._read_principal(chain)
            problem = ""
        except Unidentified as error:
            principal = ""
            problem = error.message
        issuer = hashlib.sha256(chain.anchor).hexdigest()
        caller = Caller(self._name, principal, problem, expires_s=chain.expires, issuer=issuer, tls_group=group)
        return self._screen.check(self._screen.identify(caller, chain)), chain

    def _read_principal(self, chain: Chain) -> str:
        if isinstance(chain, ForeignChain):
            return chain.principal
        tls = self.settings.tls
        assert tls is not None
        return certificate_principal(chain, tls.external, first_name=tls.first_common_name)

    def handshake_failed(self, connection: Connection, reason: str) -> None:
        """Counts and logs a failed handshake."""
        self._metrics.handshake_failed(self._name)
        if reason in _NO_COMMON_SIGNATURE and self._has_ml_dsa_key():
            reason += (
                f"; this listener's certificate is ML-DSA, so the client needs TLS 1.3 of {CAPABLE_TLS}, "
                f"or the listener a classical certificate ({PAGE})"
            )
        self._warn("listener.handshake_failed", peer=_format_peer(connection), reason=reason)

    def _has_ml_dsa_key(self) -> bool:
        return self.settings.tls is not None and presents_ml_dsa(self.settings.tls.certificate)

    def authenticate(self, connection: Connection, principal: str) -> bool:
        """Counts the connection for `principal`; returns False if that has its share already."""
        if self._limit.authenticate(self._name, connection, principal):
            return True
        self._warn("listener.share_reached", principal=principal, connections=self._limit.share)
        return False

    def dropped(self, reason: str) -> None:
        """Counts a connection that this node has ended."""
        self._metrics.dropped(self._name, reason)

    def closed(self, connection: Connection) -> None:
        """Forgets a connection."""
        del self._open[connection]
        self._limit.remove(self._name, connection)

    # The sweep.

    async def _sweep_forever(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            if not self._accepting:
                self._resume_accepting()
            self._enforce_times()
            if self._contexts is not None:
                await self._enforce_trust(self._contexts.get_current())

    def _enforce_times(self) -> None:
        now = time.monotonic()
        expired = time.time() - EXPIRED_S
        for connection, tracked in list(self._open.items()):
            try:
                self._check_times(connection, tracked, now, expired)
                connection.close_if_reset()
            except Exception as error:
                self._abort_unchecked(connection, error)

    def _check_times(self, connection: Connection, tracked: _Tracked, now: float, expired: float) -> None:
        if connection.active:
            connection.active = False
            tracked.active_at = now
            if connection.serving:
                self._screen.note_activity(connection.get_extra_info("caller"))
        idle = now - tracked.active_at - self.settings.idle_s
        if connection.serving and self._screen.is_revoked(connection.get_extra_info("caller")):
            tracked.revoked_at = min(tracked.revoked_at, time.time())
        overdue = max(idle, expired - min(tracked.chain.expires, tracked.revoked_at)) if tracked.chain else idle
        if now > connection.deadline:
            connection.time_out()
        elif overdue > DRAIN_S:
            connection.abort()
        elif overdue > 0:
            connection.drain("revoked" if tracked.revoked_at < inf else "idle" if overdue == idle else "expired")

    async def _enforce_trust(self, context: Context) -> None:
        """Closes the connections whose certificates or pre-shared keys `context` does not trust."""
        verified: dict[Chain, Chain | None] = {}
        for connection, tracked in [each for each in self._open.items() if each[1].verified_by is not context]:
            try:
                await self._check_trust(connection, tracked, context, verified)
            except Exception as error:
                self._abort_unchecked(connection, error)

    async def _check_trust(
        self, connection: Connection, tracked: _Tracked, context: Context, verified: dict[Chain, Chain | None]
    ) -> None:
        chain = tracked.chain
        session = connection.session
        if session is not None and (identity := session.psk_identity):
            tracked.verified_by = context
            if context.psks.get(identity) != session.context.psks[identity]:
                self._distrust(connection)
        if chain is None:
            return
        if chain not in verified:
            verified[chain] = context.verify(chain.certificates)
            await asyncio.sleep(0)
        now_trusted = verified[chain]
        tracked.verified_by = context
        if now_trusted is None or read_platform(now_trusted) != read_platform(chain):
            self._distrust(connection)
        elif now_trusted.anchor != chain.anchor:  # the CA was renewed, and the caller names the old one
            connection.drain("untrusted")

    def _abort_unchecked(self, connection: Connection, error: Exception) -> None:
        """Cuts a connection whose check has failed, because its certificate may be revoked. The sweep goes on."""
        log.error("listener.sweep_failed", listener=self._name, **fault(error))
        connection.abort()

    def _distrust(self, connection: Connection) -> None:
        self._warn("listener.no_longer_trusted", peer=_format_peer(connection))
        connection.drop("untrusted")

    # The log.

    def _warn(self, event: str, **fields: object) -> None:
        """Logs a warning that a peer can provoke, at a limited rate.

        The line's field `suppressed` counts the lines that were left out since the last one.
        """
        now = time.monotonic()
        if now > self._log_window_end:
            self._log_window_end = now + LOG_WINDOW_S
            self._logged = 0
        if self._logged >= MAX_LOGGED:
            self._suppressed += 1
            return
        log.warning(event, listener=self._name, **fields, suppressed=self._suppressed)
        self._logged = self._logged + 1
        self._suppressed = 0

    def _log_unusable(self, problem: str) -> None:
        event = "metrics.certificate_unusable" if self._name == "metrics" else "tls.certificate_unusable"
        log.warning(event, listener=self._name, problem=problem)


def _format_peer(connection: Connection) -> str:
    host, port, *_ = connection.get_extra_info("peername")
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
