"""Certificates as revocations see them, and which CA has signed which.

OpenSSL reads and verifies them, so that this covers all that a listener accepts: sloppy DER, SHA-1, version 1.
"""

import base64
import re
from collections.abc import Iterable
from functools import lru_cache

from cryptography import x509
from OpenSSL import crypto

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import is_pem, normalize_pem
from qkms.pki.identifiers import read_identifiers

_LABEL = rb"(?:X509 |TRUSTED )?CERTIFICATE-----"
_BEGIN = re.compile(b"-----BEGIN " + _LABEL)
_BLOCK = re.compile(_BEGIN.pattern + b"([^-]*)-----END " + _LABEL)
_NO_CHECK_TIME, _IGNORE_CRITICAL = 0x200000, 0x10  # X509_V_FLAG_*


class Certificate:
    """The certificate at the start of `der`. `is_ca` is None if it does not tell. Raises ValueError."""

    def __init__(self, der: bytes) -> None:
        try:
            self.openssl = crypto.load_certificate(crypto.FILETYPE_ASN1, der)
        except crypto.Error:
            raise ValueError("the certificate cannot be read") from None
        self.der = crypto.dump_certificate(crypto.FILETYPE_ASN1, self.openssl)
        identifiers = read_identifiers(self.der)
        self.serial = identifiers.serial
        self.key_hash = identifiers.key_hash
        self.fingerprint = identifiers.fingerprint
        self.name, self.is_ca, self.signs_only_leaves = _read_details(self.der)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Certificate) and self.der == other.der

    def __hash__(self) -> int:
        return hash(self.der)


def parse_certificates(content: bytes) -> list[Certificate]:
    """Returns the different certificates of a file in PEM or DER. Raises ValueError if any is unreadable."""
    if is_pem(content):
        pem = normalize_pem(content)
        blocks = _BLOCK.findall(pem)
        if len(blocks) < len(_BEGIN.findall(pem)):
            raise ValueError("a certificate is truncated")
        return list(dict.fromkeys(Certificate(base64.b64decode(block)) for block in blocks))
    found = []
    while content.strip(b"\0\r\n"):
        found.append(Certificate(content))
        content = content[len(found[-1].der) :]
    return list(dict.fromkeys(found))


def is_signed_by(certificate: Certificate, ca: Certificate) -> bool:
    """Whether a CA with another key has signed the certificate, be they valid now or not."""
    return certificate.key_hash != ca.key_hash and _verify(certificate, ca, crypto.X509StoreFlags.PARTIAL_CHAIN)


def is_self_signed(certificate: Certificate) -> bool:
    """Whether TLS takes a certificate for a root."""
    return _verify(certificate, certificate, 0)


def list_above(certificate: Certificate, cas: Iterable[Certificate]) -> list[Certificate]:
    """Returns the CAs above a certificate, on every path, the nearest first. A root ends a path.

    So a root stands by itself, even if `cas` also has its key in a certificate that another CA has signed.
    """
    cas = list(cas)
    path = [certificate]
    for below in path:
        if not is_root_key(below, [below, *cas]):
            path += [ca for ca in cas if ca not in path and is_signed_by(below, ca)]
    return path[1:]


def list_below(tops: Iterable[Certificate], cas: Iterable[Certificate]) -> list[Certificate]:
    """The inverse of `list_above`: returns those of `cas` that are under one of `tops`."""
    cas = list(cas)
    found = list(tops)
    count = len(found)
    for above in found:
        found += [ca for ca in cas if ca not in found and is_signed_by(ca, above) and not is_root_key(ca, cas)]
    return found[count:]


def is_root_key(certificate: Certificate, cas: Iterable[Certificate]) -> bool:
    """Whether a root among `cas` has the key of a certificate."""
    return any(ca.key_hash == certificate.key_hash and is_self_signed(ca) for ca in cas)


@lru_cache(maxsize=4_096)
def _verify(certificate: Certificate, ca: Certificate, flags: int) -> bool:
    store = crypto.X509Store()
    store.add_cert(ca.openssl)
    store.set_flags(flags | _NO_CHECK_TIME | _IGNORE_CRITICAL)
    try:
        crypto.X509StoreContext(store, certificate.openssl).verify_certificate()
    except crypto.X509StoreContextError:
        return False
    return True


def _read_details(der: bytes) -> tuple[str, bool | None, bool]:
    name = "?"
    try:
        certificate = x509.load_der_x509_certificate(der)
        name = certificate.subject.rfc4514_string()
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except UNREADABLE:
        return name, None, False
    return name, constraints.ca, constraints.path_length == 0
