"""Binds the listeners of [integrations]."""

import ssl
from dataclasses import dataclass
from typing import Protocol

import structlog
from msgspec.structs import replace

from qkms.addresses import split_address
from qkms_node.config_integrations import ListeningSection
from qkms_node.config_sections import TlsSection
from qkms_node.renewed_context import RenewedContext

log = structlog.get_logger(__name__)


class Server(Protocol):
    """Serves one protocol."""

    async def start(self, host: str, port: int, context: ssl.SSLContext) -> None:
        """Returns when connections are accepted. Raises OSError."""
        ...

    async def stop(self, drain_s: float) -> None:
        """Gives requests in progress `drain_s` to finish."""
        ...


@dataclass(frozen=True)
class Face:
    """One protocol: its name and section in the configuration, its server, and whether it wants certificates."""

    name: str
    section: ListeningSection
    server: Server
    certificates: ssl.VerifyMode


class Integrations:
    """The listeners of other systems' protocols. They listen from `start` to `stop`."""

    def __init__(self, tls: TlsSection, drain_s: float, faces: list[Face]) -> None:
        self._tls = tls
        self._drain_s = drain_s
        self._faces = faces

    async def start(self) -> None:
        """Returns when every listener accepts requests. Raises OSError, TlsFilesError."""
        for face in self._faces:
            host, port = split_address(face.section.listen)
            context = RenewedContext(self._files(face.section), certificates=face.certificates)
            try:
                await face.server.start(host, port, context)
            except OSError as error:
                where = f"integrations.{face.name}.listen: {face.section.listen}"
                raise OSError(f"{where} cannot be bound: {error.strerror or error}") from error
            log.info("integration.ready", protocol=face.name, listen=face.section.listen)

    async def stop(self) -> None:
        """Gives requests in progress rpc.drain_ms to finish."""
        for face in self._faces:
            await face.server.stop(self._drain_s)

    def _files(self, section: ListeningSection) -> TlsSection:
        if section.certificate is None or section.private_key is None:
            return self._tls
        return replace(self._tls, certificate=section.certificate, private_key=section.private_key)
