"""Connects to the nodes' main ports, for both clients. Its flows leave three steps of IO to the runner.

A port gets a channel only after a check has shown that a node serves there (`identity.credentials`), and the
channel trusts only the certificates of such checks. After a failed connection the node is checked again, because
it may have a new certificate. A flow holds on to its `Port`. If the node or the credentials change meanwhile, that
port is no longer the node's, so what the flow has learned is dropped with it.

After a restart, a whole fleet would make that check at once. So when an address listens again after a pause, the
client resumes: its channel trusts only the certificate of the last check. If any other server is there now, TLS
fails before anything is sent, and the next attempt makes the full check.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Hashable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any
from weakref import WeakSet

import grpc

from qkms.v1 import cluster_pb2
from qkms_client.errors import PermissionDenied, QkmsError
from qkms_client.transport.base_client import BaseClient
from qkms_client.transport.calls.call import fetch_endpoints
from qkms_client.transport.channels.balancers import met_unknown_server
from qkms_client.transport.channels.connections import Connections, is_connection_error
from qkms_client.transport.failures.status import NotSent
from qkms_client.transport.flow import Event, Flow, Send
from qkms_client.transport.members.node import NEVER, Node, Port
from qkms_client.transport.methods import method_of
from qkms_client.types.frozen import frozen

LAST_CALL_S = 1.0
"""Time to ask for changed members while the client is being closed."""
UNUSED_S = 60.0
"""A connection without calls for this time is closed."""


@frozen
class Probe:
    """Run `BaseCredentials.probe`, which blocks."""

    address: str
    timeout: float
    port: Port
    node: str
    resumes: bool


@frozen
class Transmit:
    """Make a call over a channel. It may share a stream with others if so many are `in_flight` there."""

    channel: Any
    send: Send
    in_flight: int = 0


@frozen
class Share:
    """Run the flow that `work` returns for the seconds until `deadline`, or wait while another caller runs it."""

    key: Hashable
    work: Callable[[float], Dialling[None]]
    deadline: float


type Dialling[T] = Generator[Probe | Transmit | Share, Event, T]
"""A step that raises NotSent has that as the error of its event."""


class Dialler(BaseClient, ABC):
    """The connections of a client."""

    def _begin_dialling(self) -> None:
        self._connections = Connections()
        self._open_streams: WeakSet[Any] = WeakSet()
        self._forget_ports()

    @abstractmethod
    def _create_channel(self, address: str, credentials: grpc.ChannelCredentials, *, crypto: bool) -> Any:
        """Returns a channel that has not connected yet. Raises ClientClosed."""

    @abstractmethod
    def _renew(self, now: float) -> None:
        """Calls `_take_expired` and closes those channels, and starts `_reconnect` if the credentials want it."""

    def _take_expired(self, now: float) -> list[Any]:
        self._look_for_changes(now)
        return self._connections.take_expired(self._shared.nodes, now, self.profile.timeout_s)

    def _find_node(self, name: str, address: str, now: float) -> Node:
        """Looks for a changed profile, and returns a node's record. Raises NotSent if it is gone or has moved.

        `address` is the one that the caller has checked; by default, the node's address until now.
        """
        address = address or self._shared.nodes[name].address
        self._renew(now)
        node = self._shared.nodes[name]
        if not node.address:
            raise NotSent(f"{name} is neither in the profile nor a member any more")
        if node.address != address:
            raise NotSent(f"the address of {name} changed before the request was sent")
        return node

    def _connect(self, name: str, timeout: float, address: str = "") -> Dialling[Any]:
        """Returns the channel to a node's main port. Raises NotSent, as `_find_node` does too."""
        now = time.monotonic()
        node = self._find_node(name, address, now)
        port, failure = node.main, node.main.failure
        if port.channel is None:
            yield Share(port, partial(self._open_main, node), now + timeout)
        # A signal handler cannot wait for the check that it has interrupted.
        if port.channel is None and port.failure is failure and (left := now + timeout - time.monotonic()) > 0:
            yield from self._open_main(node, left)
        if node is not self._shared.nodes[name]:
            raise NotSent(f"the profile or the address of {name} changed while connecting")
        if node.main.channel is not None:
            return node.main.channel
        if port.failure is None or port.failure is failure:
            raise NotSent(f"{node.address} accepted no connection in time")
        raise copy(port.failure)

    def _open_main(self, node: Node, timeout: float) -> Dialling[None]:
        """All callers that have waited for this share its failure, instead of dialling one after the other."""
        port = node.main
        try:
            if port.channel is None:
                self._connections.open(node, port, (yield from self._dial(node, timeout)), time.monotonic())
        except NotSent as error:
            port.failure = copy(error)  # without its traceback, which would keep the client alive

    def _dial(self, node: Node, timeout: float) -> Dialling[Any]:
        """Checks the main port, and returns a new channel for it. Raises NotSent.

        The channel accepts only the member that is expected there. At an address of the profile, it accepts any
        node that was seen at such an address. So a witness that the client has learned cannot take its place.
        """
        port = node.main
        was_away, seen = port.was_away, {*port.certificates, *node.earlier_certificates}
        resumes = was_away and bool(port.certificates) and not port.has_several
        yield from self._check(node, port, node.address, timeout, resumes=resumes)
        node.has_new_certificate |= port.certificates[-1] not in seen and (was_away or bool(seen))
        if was_away and self._shared.router.is_lost:
            node.returned_at = time.monotonic()
        alike = [other for other in self._shared.nodes if other.is_listed] if node.is_listed else [node]
        known = port.certificates[-1:] if resumes else [each for one in alike for each in one.main.certificates]
        node.crypto.may_resume = resumes and node.crypto.tries == 1  # its last try has worked
        return self._create_channel(node.address, self._credentials.trust(known), crypto=False)

    def _check(
        self, node: Node, port: Port, address: str, timeout: float, *, resumes: bool = False
    ) -> Dialling[None]:
        """Learns a port's certificate. Raises NotSent, also if the port is no longer the node's afterwards."""
        begun = time.monotonic()
        event = yield Probe(address, timeout, port, "" if node.is_listed else node.name, resumes)
        if event.error is not None:
            raise event.error
        port.check_s = port.check_s if resumes else event.time - begun
        present = self._shared.nodes[node.name]
        if port not in (present.main, present.crypto):
            raise NotSent(f"the profile or the address of {node.name} changed while connecting")

    def _transmit(self, port: Port, step: Send, *, may_stream: bool = False) -> Dialling[Event]:
        is_new = port.responded_at == NEVER
        port.in_flight += 1
        try:
            event = yield Transmit(port.channel, step, port.in_flight - 1 if may_stream else 0)
        finally:
            port.in_flight -= 1
        if not is_connection_error(event):
            port.responded_at = event.time
        event.had_to_connect = is_new
        return event

    def _record(self, name: str, event: Event) -> Event:
        """Disconnects from a node if its channel could not connect."""
        if isinstance(event.error, NotSent):
            node = self._shared.nodes[name]
            node.main.is_shared |= met_unknown_server(event.error)
            self._disconnect(node)
        return event

    def _disconnect(self, node: Node) -> None:
        for port in (node.main, node.crypto):
            self._connections.retire(port, time.monotonic())

    def _disconnect_unless_watching(self, node: Node) -> None:
        """A channel with an open stream stays, because its pings test it."""
        if not any(each.is_open and each.endpoint == node.name for each in self._open_streams):
            self._disconnect(node)

    def _follow(self, *, closing: bool = False) -> Flow[bytes | None]:
        """Runs one round of following the cluster. Returns new content for the member file, if there is any.

        When the client is `closing`, it asks for the members only if they have changed, and only if it can save
        them for the program's next run.
        """
        follower = self._follower
        directory = self._shared.directory
        file = self._member_file
        if not closing and follower is not None and self._can_follow:
            yield from follower.follow()
            self._disconnect_unused()
        elif directory is not None and directory.is_stale and file is not None and file.is_writable:
            try:
                yield from fetch_endpoints(self._shared, LAST_CALL_S)
            except PermissionDenied:
                directory.hash = directory.announced  # so that the next run does not ask again
            except QkmsError:
                return None
        return file.encode_changes() if file is not None and file is self._member_file else None

    def _disconnect_unused(self) -> None:
        used = self._shared.router.list_used(time.monotonic() - max(UNUSED_S, self._shared.timeout))
        for node in self._shared.nodes:
            if node.name not in used and node.main.channel is not None:
                node.crypto.retry_at = NEVER
                self._disconnect_unless_watching(node)

    def _build_greeting(self, node: Node, timeout: float) -> Send:
        """A cheap call, which waits for no change and no disk."""
        request = cluster_pb2.ListEndpointsRequest()
        return Send(node.name, method_of(request, cluster_pb2.ListEndpointsResponse), request, timeout)

    def _replace_main(self, node: Node) -> Dialling[bool]:
        """Connects with a new certificate, and then retires the old channels. Returns whether it has connected."""
        timeout = self.profile.attempt_timeout_s
        port, old = node.main, node.main.channel
        made = None
        with suppress(NotSent):
            made = yield from self._dial(node, timeout)
            self._connections.set_aside(made, time.monotonic() + timeout)
            yield Transmit(made, self._build_greeting(node, timeout))
        if node.main is not port or port.channel is not old:
            return False
        self._disconnect(node)
        if made is not None:
            self._connections.open(node, port, made, time.monotonic())
        return made is not None
