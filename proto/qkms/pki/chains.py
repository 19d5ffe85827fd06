"""Finds the CAs above a certificate, by their signatures alone. TLS decides whether the chain is valid."""

from collections.abc import Iterable, Sequence

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.pem import normalize_pem

MAX_DEPTH = 8


def is_issued_by(certificate: x509.Certificate, by: x509.Certificate) -> bool:
    """Whether a CA has signed the certificate."""
    try:
        certificate.verify_directly_issued_by(by)
    except UNREADABLE:
        return False
    return True


def is_root(certificate: x509.Certificate) -> bool:
    """Whether a certificate names itself as its issuer. Raises UNREADABLE."""
    return certificate.issuer == certificate.subject


def count_levels_below(certificate: x509.Certificate) -> int:
    """How many levels a certificate may sign: 0 for a leaf, 1 for a CA of leaves only. Raises UNREADABLE."""
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        return MAX_DEPTH if is_root(certificate) else 0  # X.509 version 1
    if not constraints.ca:
        return 0
    return MAX_DEPTH if constraints.path_length is None else constraints.path_length + 1


def find_issuers(certificate: x509.Certificate, cas: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Returns the issuer among `cas`, then its issuer, and so on. Raises UNREADABLE."""
    issuers: list[x509.Certificate] = []
    while len(issuers) < MAX_DEPTH and not is_root(certificate):
        found = (ca for ca in cas if is_issued_by(certificate, ca) and count_levels_below(ca))
        if (issuer := next(found, None)) is None:
            break
        issuers.append(certificate := issuer)
    return issuers


def leads_to(chain: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]) -> bool:
    """Whether a certificate, followed by any intermediates, is under one of these CAs. Raises UNREADABLE."""
    return any(issuer in trusted for issuer in find_issuers(chain[0], [*trusted, *chain[1:]]))


def to_pem(certificates: Iterable[x509.Certificate]) -> bytes:
    """Encodes certificates as one PEM file."""
    return b"".join(each.public_bytes(Encoding.PEM) for each in certificates)


def der_to_pem(*certificates: bytes) -> bytes:
    """Converts certificates from DER to one PEM file. Raises UNREADABLE."""
    return to_pem(map(x509.load_der_x509_certificate, certificates))


def keep_certificates(text: str) -> str:
    """Returns only the certificates of PEM text, which may also have a key. Raises ValueError."""
    try:
        return to_pem(x509.load_pem_x509_certificates(normalize_pem(text.encode()))).decode()
    except UNREADABLE:
        raise ValueError("is not a certificate in PEM") from None
