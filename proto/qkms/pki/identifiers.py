"""What revocations know a certificate by: its serial number, and the public keys of its CAs.

OpenSSL reads the certificates, because `cryptography` refuses the sloppy DER of some appliances.
"""

import hashlib
import re
import secrets
import ssl
import time
from dataclasses import dataclass
from datetime import datetime

from cryptography import x509
from OpenSSL import crypto

from qkms import serials

_CLOCK_SKEW_MS = 300_000
_PEM = re.compile("-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")


@dataclass(frozen=True)
class Identifiers:
    """The values by which revocations identify a certificate.

    A CA is identified by its key, because anyone can alter an ECDSA certificate so that its fingerprint changes
    and it stays valid.

    Attributes:
        fingerprint: The SHA-256 of the certificate, in hexadecimal.
        key_hash: The SHA-256 of its SubjectPublicKeyInfo, in hexadecimal.
    """

    serial: str
    fingerprint: str
    key_hash: str
    first_issue_ms: int
    not_before_s: float


def split_certificates(pem: bytes) -> list[bytes]:
    """Returns the certificates (DER) in PEM text, unparsed. Raises ValueError."""
    return [ssl.PEM_cert_to_DER_cert(block) for block in _PEM.findall(pem.decode("ascii", "replace"))]


def read_identifiers(der: bytes) -> Identifiers:
    """Reads a certificate. Raises ValueError."""
    try:
        certificate = crypto.load_certificate(crypto.FILETYPE_ASN1, der)
        key = crypto.dump_publickey(crypto.FILETYPE_ASN1, certificate.get_pubkey())
        begins = certificate.get_notBefore() or b""  # OpenSSL loads a certificate without parsing its times
    except crypto.Error:
        raise ValueError("the certificate cannot be read") from None
    serial = serials.format_serial(certificate.get_serial_number())
    not_before = datetime.strptime(begins.decode(), "%Y%m%d%H%M%S%z")
    first_issue_ms = serials.read_first_issue_ms(serial, int(not_before.timestamp() * 1000))
    fingerprint = hashlib.sha256(der).hexdigest()
    key_hash = hashlib.sha256(key).hexdigest()
    return Identifiers(serial, fingerprint, key_hash, first_issue_ms, not_before.timestamp())


def generate_serial(issue_ms: int | None = None) -> int:
    """Returns the serial number of a certificate that begins a lineage at `issue_ms`, by default now."""
    issue_ms = time.time_ns() // 1_000_000 if issue_ms is None else issue_ms
    lineage = secrets.token_bytes(serials.LINEAGE_BYTES)
    return serials.build_serial(lineage, issue_ms, secrets.token_bytes(serials.NONCE_BYTES))


def generate_renewal_serial(renewed: x509.Certificate, *, keep_date: bool = False) -> int:
    """Returns the serial number of a certificate that continues the lineage of `renewed`.

    If the lineage claims to begin in the future, its date is taken for forged, and replaced with the current time.
    Pass `keep_date` for the signer's own certificate, which is not forged. A clock that is behind could otherwise
    date it back, so that an earlier revocation would cover it.
    """
    serial = serials.format_serial(renewed.serial_number)
    first_issue_ms = serials.read_first_issue_ms(serial, int(renewed.not_valid_before_utc.timestamp() * 1000))
    now_ms = time.time_ns() // 1_000_000
    # Forged, so that no revocation by principal would cover it.
    if first_issue_ms > now_ms + _CLOCK_SKEW_MS and not keep_date:
        first_issue_ms = now_ms
    lineage = bytes.fromhex(serials.read_lineage(serial))
    return serials.build_serial(lineage, first_issue_ms, secrets.token_bytes(serials.NONCE_BYTES))
