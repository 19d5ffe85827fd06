"""A TLS context that reloads its certificate files when they change."""

import ssl
from collections.abc import Callable
from typing import Self

import structlog

from qkms.programs.files import Stamp, stamp
from qkms.programs.pair_files import TlsPaths
from qkms.programs.pem import load_tls
from qkms_qkd.tls import TlsFiles, TlsFilesError

log = structlog.get_logger(__name__)


def build_listener_context(files: TlsFiles) -> ssl.SSLContext:
    """Builds a server context without session tickets, which could outlive the client's certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED
    try:
        load_tls(context, files.ca, files.certificate, files.private_key)
    except OSError as error:
        raise TlsFilesError(f"cannot load the TLS files of {files.certificate}: {error.strerror}") from None
    context.num_tickets = 0
    return context


class ReloadingContext(ssl.SSLContext):
    """Context for asyncio listeners and clients. Each new connection uses the files as they are now.

    While they are unusable, as in the middle of a renewal, the previous ones stay in use; the log has the event
    `unusable_event`. Raises TlsFilesError if the first files are unusable.
    """

    def __new__(cls, *_arguments: object, **_options: object) -> Self:
        return super().__new__(cls, ssl.PROTOCOL_TLS_SERVER)

    def __init__(
        self,
        paths: TlsPaths,
        build: Callable[[TlsFiles], ssl.SSLContext] = build_listener_context,
        unusable_event: str = "tls.certificate_unusable",
    ) -> None:
        self._files = TlsFiles(paths.ca, paths.certificate, paths.private_key)
        self._build = build
        self._unusable_event = unusable_event
        self._seen = self._read_stamp()
        self._context = build(self._files)

    def reload(self) -> bool:
        """Reads the files, whether or not they have changed. Returns whether they are usable."""
        self._seen = self._read_stamp()
        try:
            self._context = self._build(self._files)
        except TlsFilesError as problem:
            log.warning(self._unusable_event, problem=str(problem))
            return False
        return True

    def get_current(self) -> ssl.SSLContext:
        """Returns the context for the next connection. Any thread may call this."""
        if self._read_stamp() != self._seen:
            self.reload()
        return self._context

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Wraps the connection with the current context."""
        return self.get_current().wrap_bio(incoming, outgoing, server_side, server_hostname, session)

    def _read_stamp(self) -> Stamp:
        return stamp(self._files.ca, self._files.certificate, self._files.private_key)
