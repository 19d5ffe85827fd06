"""Serves the plugin interface on a Unix socket that only its owner can open."""

import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc

from qkms.kubernetes import kms_pb2 as pb
from qkms.kubernetes import kms_pb2_grpc
from qkms_client.agent.kubernetes.wrapping_keys import ANNOTATION, NotReady, WrappingKeys
from qkms_client.errors import Category, QkmsError

VERSION = "v2"
THREADS = 8
CHECK_S = 10.0
"""Time between two checks of the key; until the first success, checks follow each other faster."""
FIRST_S = 1.0


class SocketUnavailable(Exception):
    """Another process serves the socket, or its folder cannot be used; the message says which."""


class Plugin(kms_pb2_grpc.KeyManagementServiceServicer):
    """Translates between Kubernetes and `WrappingKeys`."""

    def __init__(self, keys: WrappingKeys) -> None:
        self._keys = keys

    def Status(self, request: pb.StatusRequest, context: grpc.ServicerContext) -> pb.StatusResponse:  # noqa: N802
        """Says whether the plugin can encrypt, and with which key."""
        return pb.StatusResponse(version=VERSION, healthz=self._keys.problem or "ok", key_id=self._keys.key_id)

    def Encrypt(self, request: pb.EncryptRequest, context: grpc.ServicerContext) -> pb.EncryptResponse:  # noqa: N802
        """Encrypts a seed of the API server."""
        try:
            ciphertext, used = self._keys.encrypt(request.plaintext)
        except NotReady as reason:
            context.abort(grpc.StatusCode.UNAVAILABLE, str(reason))
        return pb.EncryptResponse(
            ciphertext=ciphertext, key_id=used.key_id, annotations={ANNOTATION: used.wrapped}
        )

    def Decrypt(self, request: pb.DecryptRequest, context: grpc.ServicerContext) -> pb.DecryptResponse:  # noqa: N802
        """Decrypts what any plugin for the same key has encrypted."""
        if ANNOTATION not in request.annotations:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, f"the annotation {ANNOTATION} is missing")
        try:
            plaintext = self._keys.decrypt(request.ciphertext, request.annotations[ANNOTATION])
        except QkmsError as error:
            unavailable = error.category is Category.UNAVAILABLE
            context.abort(
                grpc.StatusCode.UNAVAILABLE if unavailable else grpc.StatusCode.FAILED_PRECONDITION, str(error)
            )
        return pb.DecryptResponse(plaintext=plaintext)


def serve(keys: WrappingKeys, socket: Path, stop: threading.Event) -> None:
    """Serves until `stop` is set. Raises SocketTaken."""
    server = grpc.server(ThreadPoolExecutor(THREADS))
    kms_pb2_grpc.add_KeyManagementServiceServicer_to_server(Plugin(keys), server)
    with _bound(server, socket):
        server.start()
        while not stop.is_set():
            keys.check()
            stop.wait(FIRST_S if keys.problem else CHECK_S)
        server.stop(grace=1.0).wait()


@contextmanager
def _bound(server: grpc.Server, socket: Path) -> Iterator[None]:
    if socket.exists() and not socket.is_socket():
        raise SocketUnavailable(f"{socket} exists and is not a socket; choose another path")
    with suppress(FileNotFoundError):
        socket.unlink()  # left by a killed process
    before = os.umask(0o177)
    try:
        server.add_insecure_port(f"unix:{socket.absolute()}")
    except RuntimeError:
        raise SocketUnavailable(f"{socket} cannot be bound; its folder must exist and be writable") from None
    finally:
        os.umask(before)
    try:
        yield
    finally:
        with suppress(FileNotFoundError):
            socket.unlink()
