"""Serves the plugin interface of Kubernetes, and asks a running plugin for its status."""

import math
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import grpc

from qkms.crypto.ciphertext import ciphertext_version
from qkms.errors import CiphertextMalformed
from qkms.kubernetes import kms_pb2 as pb
from qkms.kubernetes import kms_pb2_grpc
from qkms_client.agent.events import EventSink
from qkms_client.agent.kubernetes import wrapping_keys
from qkms_client.agent.kubernetes.socket_file import serve_at
from qkms_client.agent.kubernetes.wrapping_keys import ANNOTATION, NotReady, WrappingKeys
from qkms_client.errors import Category, QkmsError

VERSION = "v2"
HEALTHY = "ok"
THREADS = 8
"""For Encrypt and Decrypt. Status has threads of its own, so that it never queues behind them."""
STATUS_THREADS = 32
DEADLINE_SHARE = 0.9
"""How much of its deadline a call may wait for the cluster. The rest lets the caller learn why it failed."""
MIN_TIMEOUT_S = 0.01
CHECK_S = 10.0
"""Time between two checks of the key; while the plugin is unhealthy, checks follow each other faster."""
FIRST_S = 1.0
STATUS_TIMEOUT_S = 5.0
MAX_PLAINTEXT = 1_024 - wrapping_keys.OVERHEAD_BYTES
"""An API server accepts ciphertexts of up to 1 KiB."""
MAX_UID = 80
_KEY_ID = re.compile(r"(?P<name>(keys/)?[^/]{1,255})/(?P<version>[0-9]{1,10})(-[-0-9T]{1,64})?")


class _InvalidRequest(Exception):
    """A request that no API server makes of the right plugin; the message says why."""


class Plugin(kms_pb2_grpc.KeyManagementServiceServicer):
    """Translates between Kubernetes and `WrappingKeys`. `start_check` starts a check of the key."""

    def __init__(self, keys: WrappingKeys, start_check: Callable[[], Future[None]], report: EventSink) -> None:
        self._keys = keys
        self._start_check = start_check
        self._report = report

    def Status(self, request: pb.StatusRequest, context: grpc.ServicerContext) -> pb.StatusResponse:  # noqa: N802
        """Says whether the plugin can encrypt, and with which key.

        It asks the cluster first, so that the plugins of all API servers agree.
        """
        if not self._keys.is_offline:
            wait([self._start_check()], wrapping_keys.FALLBACK_S)
        problem, key_id = self._keys.announce()
        return pb.StatusResponse(version=VERSION, healthz=problem or HEALTHY, key_id=key_id)

    def Encrypt(self, request: pb.EncryptRequest, context: grpc.ServicerContext) -> pb.EncryptResponse:  # noqa: N802
        """Encrypts a seed of the API server."""
        uid = request.uid[:MAX_UID]
        with self._refusing("Encrypt", uid, context):
            if len(request.plaintext) > MAX_PLAINTEXT:
                raise _InvalidRequest(f"the plaintext has more than {MAX_PLAINTEXT} bytes")
            ciphertext, used = self._keys.encrypt(request.plaintext, uid)
        self._report("encrypted", uid=uid, key_id=used.key_id, offline=self._keys.is_offline)
        return pb.EncryptResponse(
            ciphertext=ciphertext, key_id=used.key_id, annotations={ANNOTATION: used.wrapped}
        )

    def Decrypt(self, request: pb.DecryptRequest, context: grpc.ServicerContext) -> pb.DecryptResponse:  # noqa: N802
        """Decrypts what any plugin has encrypted, with the key that the request names."""
        uid = request.uid[:MAX_UID]
        with self._refusing("Decrypt", uid, context):
            name, wrapped = _read_wrapped_key(request)
            plaintext = self._keys.decrypt(request.ciphertext, wrapped, uid, _choose_timeout(context), name)
        self._report("decrypted", uid=uid, key_id=request.key_id, offline=self._keys.is_offline)
        return pb.DecryptResponse(plaintext=plaintext)

    @contextmanager
    def _refusing(self, method: str, uid: str, context: grpc.ServicerContext) -> Iterator[None]:
        try:
            yield
        except (_InvalidRequest, NotReady, QkmsError) as error:
            self._report("refused", method=method, uid=uid, problem=str(error))
            context.abort(_choose_code(error), str(error))


class _Checks:
    """Runs the checks of the key one after another. At most one waits, however many callers ask."""

    def __init__(self, keys: WrappingKeys, thread: ThreadPoolExecutor) -> None:
        self._keys = keys
        self._thread = thread
        self._lock = threading.Lock()
        self._last: Future[None] | None = None

    def start(self) -> Future[None]:
        """Returns a check that begins after this call."""
        with self._lock:
            if self._last is None or self._last.running() or self._last.done():
                self._last = self._thread.submit(self._keys.check)
            return self._last


def serve(keys: WrappingKeys, socket: Path, stop: threading.Event, report: EventSink) -> None:
    """Serves until `stop` is set. Raises SocketUnavailable."""
    server = grpc.server(ThreadPoolExecutor(THREADS))
    with ThreadPoolExecutor(1) as thread, ThreadPoolExecutor(STATUS_THREADS) as status_threads:
        checks = _Checks(keys, thread)
        plugin: Any = Plugin(keys, checks.start, report)
        plugin.Status = partial(plugin.Status)  # a method takes no attributes
        plugin.Status.experimental_thread_pool = status_threads  # as in gRPC's own health service
        kms_pb2_grpc.add_KeyManagementServiceServicer_to_server(plugin, server)
        with serve_at(server, socket) as require_socket:
            while not stop.is_set():
                require_socket()
                checks.start().result()
                stop.wait(FIRST_S if keys.problem else CHECK_S)


def ask_status(socket: Path) -> pb.StatusResponse | None:
    """Returns what the plugin at this socket tells an API server; None if it does not respond."""
    with grpc.insecure_channel(f"unix:{socket.absolute()}", [("grpc.enable_http_proxy", 0)]) as channel:
        stub = kms_pb2_grpc.KeyManagementServiceStub(channel)
        try:
            return stub.Status(pb.StatusRequest(), timeout=STATUS_TIMEOUT_S)
        except grpc.RpcError:
            return None


def _read_wrapped_key(request: pb.DecryptRequest) -> tuple[str, bytes]:
    """Returns the key that the key_id names, if any, and the annotation. Both must have the same version."""
    if set(request.annotations) != {ANNOTATION}:
        raise _InvalidRequest(f"the annotations must be exactly {ANNOTATION}; did another plugin write this?")
    wrapped = request.annotations[ANNOTATION]
    try:
        version = ciphertext_version(wrapped)
    except CiphertextMalformed:
        raise _InvalidRequest(f"the annotation {ANNOTATION} is damaged") from None
    if not request.key_id:
        return "", wrapped
    found = _KEY_ID.fullmatch(request.key_id)
    if found is None or int(found["version"]) != version:
        raise _InvalidRequest(f"key_id does not name version {version}, which the annotation has")
    return found["name"], wrapped


def _choose_timeout(context: grpc.ServicerContext) -> float:
    left_s = context.time_remaining()
    return math.inf if left_s is None else max(DEADLINE_SHARE * left_s, MIN_TIMEOUT_S)


def _choose_code(error: Exception) -> grpc.StatusCode:
    if isinstance(error, _InvalidRequest):
        return grpc.StatusCode.INVALID_ARGUMENT
    if isinstance(error, QkmsError) and error.category not in (Category.UNAVAILABLE, Category.UNANSWERED):
        return grpc.StatusCode.FAILED_PRECONDITION
    return grpc.StatusCode.UNAVAILABLE
