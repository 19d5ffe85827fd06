"""TLS contexts of the quantum side: mutual, TLS 1.2 or later, optionally pinned to one peer identity.

The CA file may hold the peer's own certificate instead. Then only that certificate is trusted.

Key exchange: OpenSSL 3.5 and later offer the X25519MLKEM768 group first by default, so the contexts keep the
default group list. Older versions do not know the group and use X25519. Not covered: certificate reload and
revocation lists.
"""

import ssl
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

from qkms.programs.pem import load_tls
from qkms.programs.redaction import redact
from qkms.tls import TlsFilesError as TlsFilesError
from qkms_qkd.identity import identities, normal_identity

OLD_CIPHERS = "DEFAULT:@SECLEVEL=1"
"""Also allows what older devices use: RSA key exchange, CBC with SHA-1, RSA keys of 1024 bits."""
_SHOWN = 8


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """PEM files: the CA that peers must chain to, our certificate (with chain) and its private key."""

    ca: Path
    certificate: Path
    private_key: Path


def hybrid_group_available() -> bool:
    """Whether the linked OpenSSL offers X25519MLKEM768 (3.5 and later)."""
    return ssl.OPENSSL_VERSION_INFO >= (3, 5)


def client_context(
    files: TlsFiles, peer_identity: str | None = None, *, old_ciphers: bool = False
) -> ssl.SSLContext:
    """Context for clients. The peer is identified by `peer_identity` (see `identity`), or else by the host name.

    Raises TlsFilesError.
    """
    context = _context(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if old_ciphers:
        context.set_ciphers(OLD_CIPHERS)
    if peer_identity is not None:
        context.check_hostname = False
        context.sslobject_class = _pinned(peer_identity)
    return _loaded(context, files)


def lenient_context(files: TlsFiles) -> ssl.SSLContext:
    """Context to diagnose a failed handshake, and nothing else: accepts any peer, cipher and version."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    context.set_ciphers("ALL:@SECLEVEL=0")
    return _loaded(context, files)


def server_context(files: TlsFiles) -> ssl.SSLContext:
    """Context for servers. Clients need a certificate of our CA.

    Raises TlsFilesError.
    """
    context = _context(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED
    return _loaded(context, files)


def _context(protocol: int) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context


def _loaded(context: ssl.SSLContext, files: TlsFiles) -> ssl.SSLContext:
    try:
        load_tls(context, files.ca, files.certificate, files.private_key)
    except (OSError, ssl.SSLError) as error:
        raise TlsFilesError(
            f"cannot load the TLS files ca={files.ca}, certificate={files.certificate}, "
            f"private_key={redact(str(files.private_key))}: {error.strerror or error}; "
            "check that they exist and belong together"
        ) from None
    return context


class _PinnedConnection(ssl.SSLObject):
    """Fails the handshake unless the peer's certificate has the expected identity.

    Every member of a deployment has a certificate of the same CA for the same host names. Without the pin, any of
    them could answer in place of the peer.
    """

    expected: ClassVar[str]

    def do_handshake(self) -> None:
        super().do_handshake()
        found = list(identities(self.getpeercert() or {}, self.getpeercert(binary_form=True) or b""))
        if self.expected not in found:
            shown = ", ".join(found[:_SHOWN])
            raise ssl.SSLCertVerificationError(
                ssl.SSL_ERROR_SSL, f"the peer's certificate is for {shown}, not for {self.expected}"
            )


def _pinned(identity: str) -> Any:
    return type("PinnedConnection", (_PinnedConnection,), {"expected": normal_identity(identity)})
