"""Listens for calls of CryptoService over HTTP/2, with mutual TLS like the gRPC listener."""

import asyncio
import ssl
from contextlib import suppress
from typing import Any

import structlog

from qkms.addresses import split_address
from qkms_node.access.identity import principal as principal_of
from qkms_node.config_sections import TlsSection
from qkms_node.errors import QkmsError
from qkms_node.frontends.http2.calls import CryptoCalls, Peer
from qkms_node.frontends.http2.connection import Connection
from qkms_node.renewed_context import RenewedContext

log = structlog.get_logger(__name__)

HANDSHAKE_S = 10.0
CLOSING_S = 1.0
"""How long a closed connection waits for the peer to end TLS. gRPC clients never do, and may keep calls on it."""
BACKLOG = 1_024


class CryptoListener:
    """Serves `calls` at `address` from `start` to `stop`."""

    def __init__(self, address: str, tls: TlsSection, calls: CryptoCalls) -> None:
        self._address = address
        self._tls = tls
        self._calls = calls
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        """Returns when it accepts connections. Raises OSError, TlsFilesError."""
        host, port = split_address(self._address)
        try:
            self._server = await asyncio.get_running_loop().create_server(
                lambda: Connection(self._calls),
                host,
                port,
                ssl=RenewedContext(self._tls, ["h2"]),
                ssl_handshake_timeout=HANDSHAKE_S,
                ssl_shutdown_timeout=CLOSING_S,
                backlog=BACKLOG,
            )
        except OSError as error:
            raise OSError(
                f"rpc.crypto_listen: {self._address} cannot be bound: {error.strerror or error}"
            ) from error
        log.info("crypto.ready", listen=self._address)

    async def stop(self, drain_s: float) -> None:
        """Gives the calls in progress `drain_s` to finish."""
        if self._server is None:
            return
        self._server.close()
        for connection in list(self._calls.peers):
            connection.drain()
        with suppress(TimeoutError):
            async with asyncio.timeout(drain_s):
                await self._calls.alone.wait()
        for connection in list(self._calls.peers):
            connection.transport.abort()


def identify(connection: Connection) -> Peer:
    """The peer, from the certificate that TLS has verified."""
    tls: ssl.SSLObject = connection.transport.get_extra_info("ssl_object")
    certificate: dict[str, Any] = tls.getpeercert() or {}
    encoded = ssl.DER_cert_to_PEM_cert(tls.getpeercert(binary_form=True) or b"")
    names = [value for part in certificate.get("subject", ()) for kind, value in part if kind == "commonName"]
    context = {
        "peer_uri": [value.encode() for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"],
        "x509_common_name": [name.encode() for name in names[:1]],
        "x509_pem_cert": [encoded.encode()],
    }
    try:
        principal = principal_of(context)
    except QkmsError:
        principal = ""  # each call is refused with the reason
    return Peer(principal, float(ssl.cert_time_to_seconds(certificate["notAfter"])), context)
