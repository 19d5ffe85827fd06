"""Scripted nodes: real grpc.aio servers with real mutual TLS whose answers a test defines.

A script is a function of the request and the number of the call (from 0) at that
node. It returns a response message, or raises Refuse for a typed error, or Drop
for an answer that is lost after the node has done its work. A silent node accepts
requests and never answers. The script of a stream yields messages and ends in the
same ways.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field

import grpc
import grpc.aio
from google.protobuf.any_pb2 import Any as AnyMessage
from google.protobuf.message import Message
from google.rpc import error_details_pb2, status_pb2

from qkms.batchable import CRYPTO_GROUP, CRYPTO_PORT
from qkms.pki.development import DevelopmentPki, Identity, Material
from qkms.v1 import cluster_pb2, common_pb2
from qkms_client import Profile
from qkms_dev.cluster.waits import patient

type Script = Callable[[Message, int], Message]
type StreamScript = Callable[[Message, int], AsyncIterator[Message]]
type Context = "grpc.aio.ServicerContext[Message, Message]"


@dataclass
class Refuse(Exception):
    """The node answers with a typed error."""

    reason: str
    code: grpc.StatusCode = grpc.StatusCode.UNAVAILABLE
    metadata: dict[str, str] = field(default_factory=dict)
    retry_after_s: float | None = None

    def details(self) -> bytes:
        """The google.rpc.Status of the trailing metadata."""
        info = AnyMessage()
        info.Pack(error_details_pb2.ErrorInfo(reason=self.reason, domain="qkms", metadata=self.metadata))
        status = status_pb2.Status(message=f"scripted {self.reason}", details=[info])
        if self.retry_after_s is not None:
            retry = error_details_pb2.RetryInfo()
            retry.retry_delay.FromMilliseconds(int(self.retry_after_s * 1000))
            status.details.add().Pack(retry)
        return bytes(status.SerializeToString())


class Drop(Exception):
    """The node does its work, but the connection breaks before its answer arrives."""


@dataclass
class ScriptedNode(grpc.GenericRpcHandler):
    """One node. `calls` are (method, request) in order of arrival, refused ones included."""

    node_id: str
    address: str = ""
    scripts: dict[str, tuple[type[Message], Script]] = field(default_factory=dict)
    streams: dict[str, tuple[type[Message], StreamScript]] = field(default_factory=dict)
    duplexes: dict[str, tuple[type[Message], StreamScript]] = field(default_factory=dict)
    calls: list[tuple[str, Message]] = field(default_factory=list)
    peers: list[str] = field(default_factory=list)
    silent: bool = False
    crypto_port: int = 0
    """The port that its responses offer."""

    def on(self, method: str, request: type[Message], script: Script) -> None:
        """Lets `script` answer `Service/Method` from now on."""
        self.scripts[f"/qkms.v1.{method}"] = (request, script)

    def on_stream(self, method: str, request: type[Message], script: StreamScript) -> None:
        """Lets `script` answer the streaming `Service/Method` from now on."""
        self.streams[f"/qkms.v1.{method}"] = (request, script)

    def on_duplex(self, method: str, request: type[Message], script: StreamScript) -> None:
        """Lets `script` answer each request of the bidirectional `Service/Method` from now on."""
        self.duplexes[f"/qkms.v1.{method}"] = (request, script)

    def requests(self, method: str) -> list[Message]:
        """The requests that arrived for `Service/Method`."""
        return [request for path, request in self.calls if path == f"/qkms.v1.{method}"]

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Message, Message] | None:
        """The handler of a method, or None (UNIMPLEMENTED) without a script.

        The SDK calls ListEndpoints by itself, so without a script that is denied, as a policy may do.
        """
        path = str(details.method)
        if path == "/qkms.v1.ClusterService/ListEndpoints" and path not in self.scripts:
            return grpc.unary_unary_rpc_method_handler(_deny)
        if path in self.streams:
            request, streaming = self.streams[path]
            return grpc.unary_stream_rpc_method_handler(
                self._streaming(path, streaming),
                request_deserializer=request.FromString,
                response_serializer=lambda message: message.SerializeToString(),
            )
        if path in self.duplexes:
            request, streaming = self.duplexes[path]
            return grpc.stream_stream_rpc_method_handler(
                self._duplex(path, streaming),
                request_deserializer=request.FromString,
                response_serializer=lambda message: message.SerializeToString(),
            )
        if path not in self.scripts:
            return None
        request, script = self.scripts[path]
        return grpc.unary_unary_rpc_method_handler(
            self._answering(path, script),
            request_deserializer=request.FromString,
            response_serializer=lambda message: message.SerializeToString(),
        )

    def _answering(self, path: str, script: Script) -> Callable[[Message, Context], Awaitable[Message]]:
        async def answer(request: Message, context: Context) -> Message:
            number = await self._arrived(path, request, context)
            if self.crypto_port:
                context.set_trailing_metadata(((CRYPTO_PORT, str(self.crypto_port)), CRYPTO_GROUP))
            try:
                return script(request, number)
            except (Refuse, Drop) as end:
                await _end(end, context)
                raise

        return answer

    def _streaming(self, path: str, script: StreamScript) -> Callable[[Message, Context], AsyncIterator[Message]]:
        async def answer(request: Message, context: Context) -> AsyncIterator[Message]:
            number = await self._arrived(path, request, context)
            try:
                async for message in script(request, number):
                    yield message
            except (Refuse, Drop) as end:
                await _end(end, context)

        return answer

    def _duplex(
        self, path: str, script: StreamScript
    ) -> Callable[[AsyncIterator[Message], Context], AsyncIterator[Message]]:
        one = self._streaming(path, script)

        async def answer(requests: AsyncIterator[Message], context: Context) -> AsyncIterator[Message]:
            async for request in requests:
                async for message in one(request, context):
                    yield message

        return answer

    async def _arrived(self, path: str, request: Message, context: Context) -> int:
        number = sum(1 for known, _ in self.calls if known == path)
        self.calls.append((path, request))
        self.peers += [i.decode() for i in context.peer_identities() or ()]
        if self.silent:
            await asyncio.Event().wait()
        return number


async def _end(end: Refuse | Drop, context: Context) -> None:
    if isinstance(end, Refuse):
        details = (("grpc-status-details-bin", end.details()),)
        await context.abort(end.code, f"scripted {end.reason}", trailing_metadata=details)
    await context.abort(grpc.StatusCode.UNAVAILABLE, "Socket closed")


def header(revision: int = 1, *, node: str = "", leader: str = "", term: int = 1) -> common_pb2.ResponseHeader:
    """Builds a response header."""
    return common_pb2.ResponseHeader(
        revision=revision, term=term, leader_known=bool(leader), node_id=node, leader_id=leader
    )


@dataclass(frozen=True)
class ScriptedCluster:
    """Three scripted nodes and the CA of their callers."""

    nodes: dict[str, ScriptedNode]
    servers: dict[str, grpc.aio.Server]
    authority: DevelopmentPki

    @property
    def endpoints(self) -> dict[str, str]:
        """Node id to host:port."""
        return {node_id: node.address for node_id, node in self.nodes.items()}

    def profile(self, timeout_s: float = Profile.timeout_s, attempt_timeout_s: float = 3.0) -> Profile:
        """The profile of the service `payments`; the time limits are for an idle machine."""
        material = self.authority.issue(Identity("service", "payments"))
        return Profile(
            endpoints=self.endpoints,
            ca=material.ca,
            certificate=material.certificate,
            private_key=material.private_key,
            timeout_s=patient(timeout_s),
            attempt_timeout_s=patient(attempt_timeout_s),
        )

    def on_all(self, method: str, request: type[Message], script: Script) -> None:
        """Sets the same script at each node."""
        for node in self.nodes.values():
            node.on(method, request, script)

    def total(self, method: str) -> int:
        """The total number of requests for `Service/Method` at all nodes."""
        return sum(len(node.requests(method)) for node in self.nodes.values())

    async def stop(self, node_id: str) -> None:
        """Stops a node's server: its port then refuses connections."""
        await self.servers[node_id].stop(None)

    async def serve(self, node_id: str, material: Material) -> None:
        """Restarts a node's server at its address, with this certificate."""
        await self.stop(node_id)
        node = self.nodes[node_id]
        self.servers[node_id], node.address = await served(node, material, node.address)


async def served(node: ScriptedNode, material: Material, address: str) -> tuple[grpc.aio.Server, str]:
    """Starts a server that requires client certificates; returns it with its address."""
    credentials = grpc.ssl_server_credentials(
        [(material.private_key.read_bytes(), material.certificate.read_bytes())],
        root_certificates=material.ca.read_bytes(),
        require_client_auth=True,
    )
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((node,))
    port = server.add_secure_port(address, credentials)
    await server.start()
    return server, f"127.0.0.1:{port}"


def name_members(cluster: ScriptedCluster) -> None:
    """Lets every node name all nodes as the members."""
    members = [
        cluster_pb2.Endpoint(node_id=name, address=address, holds_root=True, joined=True)
        for name, address in cluster.endpoints.items()
    ]
    for name, node in cluster.nodes.items():
        listed = cluster_pb2.ListEndpointsResponse(header=header(node=name), endpoints=members)
        node.on("ClusterService/ListEndpoints", cluster_pb2.ListEndpointsRequest, lambda *_, made=listed: made)


async def _deny(_request: bytes, context: Context) -> None:
    await _end(Refuse("PERMISSION_DENIED", grpc.StatusCode.PERMISSION_DENIED), context)
