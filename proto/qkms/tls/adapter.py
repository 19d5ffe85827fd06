"""Runs the sessions of `qkms.tls` under libraries that expect an `ssl.SSLContext`.

asyncio, uvloop, aiohttp and httpx's async client use only `wrap_bio` of a context.
"""

import ssl
from collections.abc import Callable
from typing import Any, Self

from qkms.tls import Context, Session


class AdaptedContext(ssl.SSLContext):
    """Gives each new connection the context that `get_context` returns then. Its own settings have no effect.

    `identify` replaces a client's check of the host name: it gets the established session, and raises TlsError.
    """

    def __new__(cls, *_arguments: object, **_options: object) -> Self:
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)  # without CAs: `wrap_socket` trusts nobody

    def __init__(
        self, get_context: Callable[[], Context], identify: Callable[[Session], None] | None = None
    ) -> None:
        self.get_context = get_context
        self._identify = identify

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> Any:
        """Returns an AdaptedSession."""
        context = self.get_context()
        assert server_side == context.server_side
        host = server_hostname.decode() if isinstance(server_hostname, bytes) else server_hostname
        if not server_side and host is None and self._identify is None:
            raise ValueError("a client needs server_hostname")
        started = Session(context, host, check_host=self._identify is None)
        return AdaptedSession(started, incoming, outgoing, self._identify)


class AdaptedSession:
    """The methods of `ssl.SSLObject` that those libraries call. A transport's extra "ssl_object"."""

    def __init__(
        self,
        session: Session,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        identify: Callable[[Session], None] | None,
    ) -> None:
        self.tls = session
        self._incoming = incoming
        self._outgoing = outgoing
        self._identify = identify
        self._plaintext = bytearray()

    def do_handshake(self) -> None:
        self._advance()
        if not self.tls.established:
            raise self._build_wait()
        if self._identify is not None:
            self._identify(self.tls)

    def read(self, size: int = 1024, buffer: Any = None) -> bytes | int:
        if not self._plaintext:
            self._advance()
            if not self._plaintext and not self.tls.peer_closed:
                raise self._build_wait()
        data = bytes(self._plaintext[: size if buffer is None else min(size, len(buffer))])
        del self._plaintext[: len(data)]
        if buffer is None:
            return data
        buffer[: len(data)] = data
        return len(data)

    def write(self, data: bytes | bytearray | memoryview) -> int:
        plaintext = bytes(data)
        self._outgoing.write(self.tls.send(plaintext))
        return len(plaintext)

    def pending(self) -> int:
        return len(self._plaintext)

    def unwrap(self) -> None:
        """Sends close_notify, and does not wait for the peer's."""
        self._outgoing.write(self.tls.close())

    def getpeercert(self, binary_form: bool = False) -> dict[str, Any] | bytes | None:
        if (chain := self.tls.peer) is None:
            return None
        return chain.certificates[0] if binary_form else chain.described

    def selected_alpn_protocol(self) -> str | None:
        return self.tls.alpn

    def version(self) -> str:
        return self.tls.version

    def cipher(self) -> tuple[str, str, None]:
        return self.tls.cipher, self.tls.version, None

    def compression(self) -> None:
        return None

    def get_channel_binding(self) -> None:
        return None

    def _advance(self) -> None:
        try:
            self._plaintext += self.tls.receive(self._incoming.read())
        finally:
            if data := self.tls.drain():
                self._outgoing.write(data)

    def _build_wait(self) -> ssl.SSLError:
        if self._incoming.eof:
            return ssl.SSLEOFError(ssl.SSL_ERROR_EOF, "the peer closed the connection")
        return ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "more bytes are needed")
