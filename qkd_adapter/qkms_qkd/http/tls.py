"""TLS contexts of the QKD adapter: mutual, TLS 1.2 or later, optionally pinned to one peer identity.

A client's CA file may hold the peer's own certificate instead. Then only that certificate is trusted.
"""

from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from qkms import tls
from qkms.fs.bounded import read_file
from qkms.fs.pem import PemSource, PemText
from qkms.tls import TlsFilesError as TlsFilesError
from qkms.tls import describe_certificate
from qkms.tls.adapter import AdaptedContext
from qkms_qkd.http.identity import identities, normal_identity

_SHOWN = 8


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """PEM files: the CA that peers must chain to (also DER), our certificate (with chain) and its private key."""

    ca: Path
    certificate: Path
    private_key: Path


def client_context(
    files: TlsFiles, peer_identity: str | None = None, *, old_ciphers: bool = False, require_hybrid: bool = False
) -> AdaptedContext:
    """Context for clients. The peer is identified by `peer_identity` (see `identity`), or else by the host name.

    `old_ciphers`: see `legacy_ciphers` in `qkms.tls`. Raises TlsFilesError.
    """
    context = build_client_context(files, old_ciphers=old_ciphers, require_hybrid=require_hybrid)
    return AdaptedContext(
        lambda: context, None if peer_identity is None else partial(require_identity, peer_identity)
    )


def build_client_context(
    files: TlsFiles, *, old_ciphers: bool = False, require_hybrid: bool = False
) -> tls.Context:
    """Loads the files for a client. Raises TlsFilesError."""
    return tls.client_context(
        [read_ca(files.ca)],
        files.certificate,
        files.private_key,
        alpn=["http/1.1"],
        legacy_ciphers=old_ciphers,
        require_hybrid=require_hybrid,
        partial_chain=True,
    )


def read_ca(path: Path) -> PemSource:
    """Returns the CA as PEM if the file is a certificate in DER, as vendors often export it.

    For any other file it returns the path, and leaves it to the TLS loader to report errors.
    """
    try:
        return PemText(x509.load_der_x509_certificate(read_file(Path(path))).public_bytes(Encoding.PEM))
    except OSError, ValueError, x509.InvalidVersion:
        return path


def require_identity(identity: str, session: tls.Session) -> None:
    """Raises TlsError unless the peer's certificate has this identity.

    Every member of a deployment has a certificate of the same CA for the same host names. Without the pin, any of
    them could respond in place of the peer.
    """
    assert session.peer is not None
    der = session.peer.certificates[0]
    expected = normal_identity(identity)
    found = list(identities(describe_certificate(der), der))
    if expected not in found:
        shown = ", ".join(found[:_SHOWN])
        raise tls.TlsError(f"the peer's certificate is for {shown}, not for {expected}", tls.REFUSED_BY_CALLER)
