"""Authenticates the callers of a grpcio listener, for as long as their certificates are valid.

TLS checks a certificate only during the handshake. So each call is checked against the certificate's expiry, the
current CA file and the revocations. Streams end without an error, so that clients connect again, with a new
certificate if they have one. After an expiry or the removal of a CA, the connection is dropped too.

That of a revoked certificate stays. Its client would pass the next handshake, and each drop could turn the
refusal of a mutation into an unknown outcome.
"""

import asyncio
import hashlib
import ssl
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import lru_cache
from math import inf
from typing import Any

import grpc.aio
import structlog

from qkms import tls
from qkms.crypto.unreadable import UNREADABLE
from qkms.faults import fault
from qkms.pki.renewal import validity
from qkms.tls.reload import Reloader
from qkms_node.access.identity import principal
from qkms_node.access.trust_domains import DomainContext, ForeignChain, explain_distrust
from qkms_node.api.caller import ANONYMOUS, Caller, add_address
from qkms_node.api.screen import Screen
from qkms_node.errors import Unidentified
from qkms_node.frontends.grpc.eviction import Eviction, split_peer

log = structlog.get_logger(__name__)

CHECK_FILES_S = 1.0
MAX_CACHED = 16_384
MAX_CACHED_BYTES = 128 * 1024**2
"""Bounds the cache where chains are large: that of an ML-DSA caller takes ten times the usual room."""

Context = grpc.aio.ServicerContext[Any, Any]

_END = b"-----END CERTIFICATE-----"


class Callers:
    """The callers of the enrolment listener, which asks for no certificate."""

    _ANONYMOUS = Caller("enrol", ANONYMOUS)

    def identify(self, context: Context) -> Caller:
        """Returns the caller of a call."""
        return _locate(self._ANONYMOUS, context.peer())

    def is_trusted(self, caller: Caller) -> bool:
        """False if the CA of a caller has been removed since it was identified."""
        return True

    @asynccontextmanager
    async def while_valid(self, caller: Caller) -> AsyncIterator[None]:
        """Ends the block quietly once the caller's certificate is no longer valid."""
        yield


class CertificateCallers(Callers):
    """The callers of the main listener. `trust`: a TLS context with its CAs."""

    def __init__(self, trust: Reloader[tls.Context], eviction: Eviction, screen: Screen) -> None:
        self._screen = screen
        self._eviction = eviction
        self._trust = trust
        self._context = trust.get_current()
        self._known: dict[bytes, Caller] = {}
        self._known_bytes = 0
        self._streams: dict[asyncio.Timeout, Caller] = {}

    def identify(self, context: Context) -> Caller:
        """Returns the caller of a call."""
        presented = context.auth_context()
        [certificate] = presented["x509_pem_cert"]
        pem = certificate + b"".join(presented.get("x509_pem_cert_chain", ()))
        if pem not in self._known:
            self._reload()  # the handshake may have seen a new CA before `watch_files` has
        peer = context.peer()
        caller = self._screen.check(_locate(self._look_up(pem, lambda: principal(presented)), peer))
        if caller.expires_s <= time.time():
            self._eviction.expel(peer, "expired")
        elif caller.principal:
            self._eviction.authenticate(peer, caller)
        elif not caller.certificate and self._eviction.is_authenticated(peer):
            self._eviction.expel(peer, "untrusted")
        return caller

    def is_trusted(self, caller: Caller) -> bool:
        """False if the caller's certificate has been revoked, or its CA removed, since it was identified."""
        if caller.principal and self._screen.is_revoked(caller):
            return False
        pem = caller.certificate
        if not pem:
            return True
        current = self._look_up(pem, lambda: caller.principal)
        return bool(current.certificate) and current.platform == caller.platform

    @asynccontextmanager
    async def while_valid(self, caller: Caller) -> AsyncIterator[None]:
        """Ends the block quietly once the caller's certificate is no longer valid."""
        left_s = caller.expires_s - time.time()
        deadline = asyncio.timeout(left_s if 0 < left_s < inf else None)  # the pipeline refuses an expired caller
        try:
            async with deadline:
                self._streams[deadline] = caller
                yield
        except TimeoutError:
            if not deadline.expired():
                raise
        finally:
            self._streams.pop(deadline, None)

    async def watch_files(self) -> None:
        """Runs forever, and ends the streams of callers that are no longer trusted."""
        while True:
            await asyncio.sleep(CHECK_FILES_S)
            self._reload()
            self._expel_revoked()

    def _expel_revoked(self) -> None:
        self._eviction.keep_only(lambda caller: not self._screen.is_revoked(caller))
        self._end_untrusted_streams()

    def _reload(self) -> None:
        if (context := self._trust.get_current()) is self._context:
            return
        self._context = context
        self._forget_callers()
        self._end_untrusted_streams()

    def _forget_callers(self) -> None:
        self._known.clear()
        self._known_bytes = 0
        _add_host.cache_clear()

    def _end_untrusted_streams(self) -> None:
        for deadline, caller in self._streams.items():
            try:
                is_trusted = self.is_trusted(caller)
            except Exception as error:
                log.error("listener.sweep_failed", listener="rpc", **fault(error))
                is_trusted = False
            if not is_trusted and not deadline.expired():
                deadline.reschedule(0)

    def _look_up(self, pem: bytes, read_name: Callable[[], str]) -> Caller:
        caller = self._known.get(pem)
        if caller is None:
            if len(self._known) >= MAX_CACHED or self._known_bytes >= MAX_CACHED_BYTES:
                self._forget_callers()
            try:
                caller = self._verify(read_name, pem)
            except Unidentified as error:
                caller = Caller("rpc", problem=error.message)
            self._known[pem] = caller
            self._known_bytes += len(pem)
        return caller

    def _verify(self, read_name: Callable[[], str], pem: bytes) -> Caller:
        context = self._context
        presented = split_chain(pem)
        if (chain := context.verify(presented)) is not None:
            name = chain.principal if isinstance(chain, ForeignChain) else read_name()
            issuer = hashlib.sha256(chain.anchor).hexdigest()
            caller = Caller("rpc", name, expires_s=chain.expires, issuer=issuer, certificate=pem)
            return self._screen.identify(caller, chain)
        try:
            expires_s = validity(pem)[1].timestamp()
        except UNREADABLE:
            raise Unidentified("your certificate cannot be read") from None
        has_expired = expires_s <= time.time()
        if isinstance(context, DomainContext):  # a foreign CA may have written any name, so none is used
            if not has_expired:
                raise Unidentified(context.explain_refusal(presented))
            nameless = Caller("rpc", expires_s=expires_s)
            return replace(nameless, problem=nameless.describe_expiry())
        if not has_expired:
            raise Unidentified(explain_distrust(presented))
        return Caller("rpc", read_name(), expires_s=expires_s)


def _locate(caller: Caller, peer: str) -> Caller:
    """Adds the peer's address. The port stays out of the cache, because each connection has another."""
    return _add_host(caller, peer[: peer.rfind(":") + 1])


@lru_cache(maxsize=MAX_CACHED)
def _add_host(caller: Caller, peer: str) -> Caller:
    return add_address(caller, split_peer(peer)[0])


def split_chain(pem: bytes) -> list[bytes]:
    """The certificates (DER) in what gRPC has encoded."""
    return [ssl.PEM_cert_to_DER_cert((part + _END).decode().strip()) for part in pem.split(_END)[:-1]]
