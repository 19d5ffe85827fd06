"""Reads the CAs of a foreign trust domain: PEM, or a SPIFFE bundle (JWKS).

Another program writes the file, so its faults must concern nobody else: an unusable bundle has no CA.
"""

import errno
from pathlib import Path
from typing import NamedTuple

import msgspec
from cryptography import x509
from OpenSSL import crypto

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import normalize_pem
from qkms.pki.chains import to_pem
from qkms.tls import TlsFilesError

MAX_BYTES = 1 << 20
MAX_CAS = 32
MAX_SUBJECT_BYTES = 3_500
"""Of all CAs together. A handshake lists the subjects of every trust domain, in at most 64 KiB."""

_TRANSIENT = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EIO)


class Bundle(NamedTuple):
    """The CAs of a foreign trust domain. If there are none, `problem` says why."""

    cas: tuple[x509.Certificate, ...] = ()
    problem: str = ""

    @property
    def pem(self) -> bytes:
        """The CAs as one file."""
        return to_pem(self.cas)


class _Key(msgspec.Struct):
    use: str = ""
    x5c: tuple[bytes, ...] = ()


class _SpiffeBundle(msgspec.Struct):
    keys: tuple[_Key, ...]


def read_bundle(path: Path) -> Bundle:
    """Reads the file. Raises TlsFilesError only if another attempt may succeed."""
    try:
        with path.open("rb") as file:
            content = file.read(MAX_BYTES + 1)
    except OSError as error:
        if error.errno in _TRANSIENT:
            raise TlsFilesError(f"{path}: cannot be read: {error.strerror}") from None
        return Bundle(problem=f"cannot be read ({error.strerror})")
    if len(content) > MAX_BYTES:
        return Bundle(problem=f"has more than {MAX_BYTES} bytes")
    try:
        cas = tuple(dict.fromkeys(_parse(content)))
        subject_bytes = sum(len(ca.subject.public_bytes()) for ca in cas)
        for ca in cas:  # one that OpenSSL cannot load would spoil the context of every listener
            crypto.X509.from_cryptography(ca)
    except (msgspec.MsgspecError, RecursionError, crypto.Error, *UNREADABLE):
        return Bundle(problem="has no valid certificates in PEM, and is no SPIFFE bundle")
    if len(cas) > MAX_CAS or subject_bytes > MAX_SUBJECT_BYTES:
        return Bundle(problem=f"has more than {MAX_CAS} CAs, or more than {MAX_SUBJECT_BYTES} bytes of subjects")
    return Bundle(cas, "" if cas else "has no key for x509-svid")


def _parse(content: bytes) -> list[x509.Certificate]:
    if not content.lstrip().startswith(b"{"):
        return x509.load_pem_x509_certificates(normalize_pem(content))
    keys = msgspec.json.decode(content, type=_SpiffeBundle).keys
    return [x509.load_der_x509_certificate(key.x5c[0]) for key in keys if key.use == "x509-svid" and key.x5c]
