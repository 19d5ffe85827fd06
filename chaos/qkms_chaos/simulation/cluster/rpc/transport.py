"""Replaces grpcio's servers and channels. Handlers get the caller's certificate as if TLS had verified it."""

import asyncio
import random
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache, partial
from types import SimpleNamespace
from typing import Any, Protocol

import grpc
import grpc.aio
from cryptography import x509

from qkms.pki.leaf import list_uris
from qkms_chaos.simulation.cluster.configuration import CRYPTO_PORT, RPC_PORT
from qkms_chaos.simulation.cluster.rpc.call import (
    REFUSED,
    RESET,
    TOO_LATE,
    Aborted,
    ClientCall,
    Metadata,
    Pipe,
    ServerCall,
    Status,
)
from qkms_chaos.simulation.cluster.rpc.crypto_port import CryptoPort
from qkms_chaos.simulation.cluster.runtime.process import CURRENT, Process
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime, describe_exception
from qkms_chaos.simulation.network import Network
from qkms_client.aio.runner import AsyncRunner
from qkms_client.transport.dialler import Probe
from qkms_client.transport.failures.status import NotSent
from qkms_node.frontends.grpc.credentials import ReloadingCredentials
from qkms_node.frontends.grpc.eviction import Sweeper
from qkms_node.frontends.listener import Listener
from qkms_node.service.disasters import old_quorum
from qkms_node.service.restore import witnesses

LOCAL_S = 0.0003
"""The delay within a site."""


class Observer(Protocol):
    """Sees the calls of all nodes, in the node's process."""

    def call_began(self, node: str, call: ServerCall) -> None:
        """The handler is about to run."""

    def responded(self, node: str, call: ServerCall, response: bytes) -> None:
        """A response leaves the node."""

    def call_ended(self, node: str, call: ServerCall) -> None:
        """The handler has ended."""


@dataclass(frozen=True)
class _Path:
    network: Network
    source: str
    target: str

    def draw_delay(self) -> float:
        is_local = self.source == self.target or "" in (self.source, self.target)
        return LOCAL_S if is_local else self.network.draw_delay(self.source, self.target)

    def is_blocked(self) -> bool:
        return (self.source, self.target) in self.network.blocked


class Transport:
    """The simulated gRPC servers of all nodes.

    Attributes:
        servers: The main servers by host name, and those at other ports by address.
        sites: For a client's machine, the node whose latency and partitions it shares. A client without an entry
            reaches every node.
        disturbers: Functions that get the node and the client's end of each call that arrives.
    """

    def __init__(self, runtime: Runtime, network: Network) -> None:
        self.runtime = runtime
        self.servers: dict[str, Server] = {}
        self.sites: dict[str, str] = {}
        self.observers: list[Observer] = []
        self.unobserved: set[str] = set()
        """The machines that are no part of the cluster, such as that of a copy."""
        self.disturbers: list[Callable[[str, ClientCall], None]] = []
        self.held: dict[tuple[str, str], list[Callable[[], None]]] = {}
        """By client and node, the arrivals that `hold_requests` delays."""
        self._network = network
        self._created: dict[str, list[Server]] = {}  # also those that no longer listen

    def install(self) -> None:
        """Takes grpcio's place until the run ends."""
        runtime = self.runtime
        runtime.patch(grpc.aio, "server", self._create_server)
        runtime.patch(grpc.aio, "secure_channel", lambda address, pem, **_: Channel(self, address, pem))
        runtime.patch(grpc, "ssl_channel_credentials", lambda _roots, _key, certificate: certificate)
        runtime.patch(AsyncRunner, "_probe", lambda _, step: self._probe(step))
        runtime.substitute(ReloadingCredentials, lambda *_, **__: SimpleNamespace(credentials=lambda: None))
        runtime.patch(Sweeper, "run", lambda _: asyncio.Event().wait())
        runtime.patch(Listener, "start", lambda listener: self._start_crypto_port(listener))
        runtime.patch(Listener, "stop", lambda listener, grace_s: self._stop_crypto_port(listener, grace_s))
        # These two would open real sockets. The call that follows the first shows whether the member answers.
        runtime.patch(old_quorum, "node_certificate", lambda *_: "")
        runtime.patch(old_quorum, "identify_raft_peer", lambda *_: "")
        runtime.patch(witnesses, "resolve_address", lambda address: {address})  # a machine has only one name

    def open_pipes(self, node: str) -> tuple[Pipe, Pipe]:
        """Returns the pipes from the running process to `node`, and back."""
        process = CURRENT.get()
        site = self.sites.get(process.name, "") if process else ""
        agenda = self.runtime.agenda
        return Pipe(agenda, _Path(self._network, site, node)), Pipe(agenda, _Path(self._network, node, site))

    @contextmanager
    def hold_requests(self, client: str, node: str) -> Iterator[None]:
        """Delays a client's calls to a node until the block ends, like a proxy that passes on no cancellation."""
        self.held[client, node] = []
        try:
            yield
        finally:
            for arrive in self.held.pop((client, node)):
                self.runtime.agenda.after(LOCAL_S, arrive)

    def vanish(self, node: str, *, silently: bool) -> None:
        """Breaks all calls to a node. `silently`: its machine is gone, so the clients are not told."""
        for server in self._created.pop(node, []):
            self.servers.pop(server.name, None)
            server.break_calls(silently=silently)

    def _create_server(self, **_: object) -> Server:
        self._created.setdefault(self.runtime.current.name, []).append(server := Server(self))
        return server

    async def _start_crypto_port(self, listener: Listener) -> int:
        assert listener.settings.name == "crypto", "no other listener is simulated"
        server = self._create_server()
        server.add_secure_port(listener.settings.address)
        server.add_generic_rpc_handlers([CryptoPort(listener)])
        await server.start()
        return CRYPTO_PORT

    async def _stop_crypto_port(self, listener: Listener, grace_s: float) -> None:
        if server := self.servers.get(listener.settings.address):
            await server.stop(grace_s)

    async def _probe(self, step: Probe) -> None:
        """The name of the node's machine stands for its certificate."""
        address = step.address
        node = address.partition(":")[0]
        answered = asyncio.Event()
        there, back = self.open_pipes(node)
        there.send(partial(back.send, answered.set))
        try:
            async with asyncio.timeout(step.timeout):
                await answered.wait()
        except TimeoutError:
            raise NotSent(f"failed to connect to {address}: timed out") from None
        step.port.was_away = node not in self.servers
        if step.port.was_away:
            raise NotSent(f"failed to connect to {address}: connection refused")
        step.port.certificates = [node]


class Server:
    """A gRPC server of one process."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._process: Process = transport.runtime.current
        self.name = self._process.name
        self._services: list[Any] = []
        self._calls: dict[ServerCall, Callable[[Status], None]] = {}

    @property
    def observers(self) -> list[Observer]:
        """Those that see the calls of this server."""
        return [] if self._process.name in self._transport.unobserved else self._transport.observers

    def accept(self, call: ServerCall, end: Callable[[Status], None]) -> None:
        """Runs the handler of a call, and then sends its status with `end`."""
        self._calls[call] = end
        call.task = self._process.spawn(self._handle(call))
        call.task.add_done_callback(lambda _: self._end(call, RESET))

    def break_calls(self, *, silently: bool) -> None:
        """Forgets all calls, and resets them unless `silently`."""
        calls = self._calls
        self._calls = {}
        for end in () if silently else calls.values():
            end(RESET)

    async def _handle(self, call: ServerCall) -> None:
        node = self._process.name
        observers = self.observers
        handler = next(filter(None, (service.service(call) for service in self._services)))
        for observer in observers:
            observer.call_began(node, call)
        try:
            response = await (handler.stream_unary or handler.stream_stream)(None, call)
            if response is not None:
                await call.write(response)
            self._end(call, Status(grpc.StatusCode.OK))
        except Aborted as aborted:
            self._end(call, aborted.status)
        except Exception as error:
            self._transport.runtime.breach("no-crash", f"{call.method} raised {describe_exception(error)}")
        finally:
            for observer in observers:
                observer.call_ended(node, call)

    def _end(self, call: ServerCall, status: Status) -> None:
        if end := self._calls.pop(call, None):
            end(status)

    # The interface of grpcio.

    def add_secure_port(self, address: str, *_: object) -> None:
        self.name = _name_server(address)

    def add_registered_method_handlers(self, service: str, handlers: object) -> None:
        """Does nothing, because calls wait in no queue here, and the generic handlers serve the same methods."""

    def add_generic_rpc_handlers(self, services: Iterable[Any]) -> None:
        self._services += services

    async def start(self) -> None:
        self._transport.servers[self.name] = self

    async def stop(self, grace_s: float) -> None:
        self._transport.servers.pop(self.name, None)
        if tasks := [call.task for call in self._calls if call.task is not None]:
            await asyncio.wait(tasks, timeout=grace_s)
        for call in list(self._calls):
            call.cancel()


class Channel:
    """A client's channel to one node."""

    def __init__(self, transport: Transport, address: str, certificate: bytes | None) -> None:
        self._transport = transport
        self._node = address.partition(":")[0]
        self._server = _name_server(address)
        self._certificate = {} if certificate is None else _describe_certificate(certificate)
        self._calls: dict[ClientCall, None] = {}

    def unary_unary(self, method: str, request_serializer: Any, response_deserializer: Any, **_: object) -> Any:
        return partial(self._call, method, request_serializer, response_deserializer)

    unary_stream = stream_stream = unary_unary

    async def close(self) -> None:
        for call in list(self._calls):
            call.cancel()

    def _call(
        self,
        method: str,
        encode: Any,
        decode: Any,
        request: Any = None,
        timeout: float | None = None,
        metadata: Metadata | None = None,
    ) -> ClientCall:
        there, back = self._transport.open_pipes(self._node)
        call = ClientCall(there, encode, decode)
        call.served = ServerCall(method, self._certificate, partial(self._respond, call, back))
        process = CURRENT.get()
        call.served.client = process.name if process else ""
        call.served.metadata = metadata or ()
        call.served.request = request
        call.served.timeout_s = timeout
        self._calls[call] = None
        call.on_end.append(partial(self._calls.pop, call))
        there.send(partial(self._arrive, call, back, timeout))
        if request is not None:
            call.send(request)
        if timeout is not None:
            call.on_end.append(self._transport.runtime.loop.call_later(timeout, call.give_up, TOO_LATE).cancel)
        return call

    def _arrive(self, call: ClientCall, back: Pipe, timeout_s: float | None) -> None:
        if (held := self._transport.held.get((call.served.client, self._node))) is not None:
            held.append(partial(self._arrive, call, back, timeout_s))
            return
        server = self._transport.servers.get(self._server)
        if server is None:
            back.send(partial(call.end, REFUSED))
            return
        server.accept(call.served, lambda status: back.send(partial(call.end, status)))
        if timeout_s is not None:
            self._transport.runtime.agenda.after(timeout_s, call.served.cancel)
        for disturb in self._transport.disturbers:
            disturb(self._node, call)

    def _respond(self, call: ClientCall, back: Pipe, response: bytes) -> None:
        server = self._transport.servers.get(self._server)
        for observer in (server or self._transport).observers:
            observer.responded(self._node, call.served, response)
        back.send(partial(call.responses.put, response))


def reset(call: ClientCall) -> None:
    """Breaks a call's connection: its handler is cancelled, and what is in transit is lost."""
    call.end(RESET)
    call.served.cancel()


def draw_moment(rng: random.Random) -> float:
    """A delay that is as likely to end between two callbacks as during a wait for the network."""
    return float(10 ** rng.uniform(-6, 0))


def _name_server(address: str) -> str:
    return address.removesuffix(f":{RPC_PORT}")


@lru_cache(maxsize=256)
def _describe_certificate(pem: bytes) -> dict[str, list[bytes]]:
    uris = list_uris(x509.load_pem_x509_certificate(pem))
    return {"peer_uri": [uri.encode() for uri in uris], "x509_pem_cert": [pem]}
