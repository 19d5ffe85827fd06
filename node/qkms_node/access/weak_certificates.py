"""Finds the client certificates that only grpcio accepts: its TLS library has no security level.

The other listeners refuse them in the handshake, by OpenSSL's level 2. The rules here are the same.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass

from cryptography import x509
from OpenSSL import crypto

from qkms.crypto.unreadable import UNREADABLE
from qkms.tls import Chain
from qkms_node.ledger.certificates.records import CertificateId

MIN_RSA_BITS = 2_000
"""Not 2,048: some keys of that nominal size are a few bits shorter, and OpenSSL accepts them."""
MIN_EC_BITS = 224
REMEMBERED_S = 86_400
MAX_REMEMBERED = 1_000
MAX_NAMED = 3
REMEDY = "a key of P-256 or RSA-2048, and signatures with SHA-256"

_WEAK_HASHES = {"sha1": "SHA-1", "md5": "MD5", "md4": "MD4"}


def explain_weakness(chain: Chain) -> str:
    """What is weak in a chain, such as "is signed with SHA-1"; empty if nothing is."""
    for number, der in enumerate(chain.certificates):
        certificate = crypto.load_certificate(crypto.FILETYPE_ASN1, der)
        key = certificate.get_pubkey()
        whose = "has a CA that " if number else ""
        if key.type() in (crypto.TYPE_RSA, crypto.TYPE_DSA) and key.bits() < MIN_RSA_BITS:
            return f"{whose}has {'an RSA' if key.type() == crypto.TYPE_RSA else 'a DSA'} key of {key.bits()} bits"
        if key.type() == crypto.TYPE_EC and key.bits() < MIN_EC_BITS:
            return f"{whose}has an EC key of {key.bits()} bits"
        # Nobody relies on the signature of the anchor.
        if der != chain.anchor and (name := _find_weak_hash(certificate)):
            return f"{whose}is signed with {name}"
    return ""


def _find_weak_hash(certificate: crypto.X509) -> str:
    try:  # the name of an RSA-PSS signature does not tell its hash
        der = crypto.dump_certificate(crypto.FILETYPE_ASN1, certificate)
        name = getattr(x509.load_der_x509_certificate(der).signature_hash_algorithm, "name", "")
    except UNREADABLE:
        name = certificate.get_signature_algorithm().decode().lower()
    return next((shown for part, shown in _WEAK_HASHES.items() if part in name), "")


@dataclass
class _Use:
    certificate: CertificateId
    weakness: str
    expires_s: float
    last_s: float


class WeakCertificates:
    """Refuses weak client certificates if `refuses` is set, and otherwise remembers which are in use."""

    def __init__(self, *, refuses: bool = False) -> None:
        self._refuses = refuses
        self._uses: dict[str, _Use] = {}

    def admit(self, certificate: CertificateId, chain: Chain) -> str:
        """Returns why the caller is refused; empty if it is not."""
        if not (weakness := explain_weakness(chain)):
            return ""
        if self._refuses:
            return (
                f"your certificate {weakness}, which tls.refuse_weak_certificates forbids; get one with {REMEDY}"
            )
        if len(self._uses) >= MAX_REMEMBERED:
            del self._uses[min(self._uses, key=lambda key: self._uses[key].last_s)]
        self._uses[certificate.fingerprint] = _Use(certificate, weakness, chain.expires, time.time())
        return ""

    def note_call(self, certificate: CertificateId) -> None:
        """Notes that a certificate, weak or not, is still in use."""
        if (use := self._uses.get(certificate.fingerprint)) is not None:
            use.last_s = time.time()

    def list_warnings(self, is_revoked: Callable[[CertificateId], bool]) -> list[str]:
        """Warns of those that have called lately, and are still valid."""
        now_s = time.time()
        named = sorted(
            {
                f"that of {use.certificate.principal} {use.weakness}"
                for use in self._uses.values()
                if now_s < min(use.expires_s, use.last_s + REMEMBERED_S) and not is_revoked(use.certificate)
            }
        )
        if not named:
            return []
        more = f", and {len(named) - MAX_NAMED} more" if len(named) > MAX_NAMED else ""
        return [
            "clients call rpc.listen with weak certificates, which an attacker might forge: "
            f"{', '.join(named[:MAX_NAMED])}{more}. Give those clients {REMEDY}, then set "
            "tls.refuse_weak_certificates = true"
        ]
