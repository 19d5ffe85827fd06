"""The cluster's CA at a node that can sign certificates.

The passphrase of its key is in a separate file, preferably on another device or supplied by the service manager.
Replaced files take effect with the next certificate, so that a running cluster can move to another CA.
"""

from collections.abc import Collection
from datetime import timedelta
from pathlib import Path

import structlog
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from qkms.fs.atomic import stamp
from qkms.pki.authority import Authority, AuthorityUnusable, Subject
from qkms_node.pki.csr import node_uri

log = structlog.get_logger(__name__)


class CaUnusable(Exception):
    """The CA's files cannot be used; the message names the file and the remedy."""

    code = "CA_UNUSABLE"


class SigningCa:
    """Signs certificates for members and clients. Raises CaUnusable."""

    def __init__(self, certificate: Path, key: Path, passphrase: Path, lifetime: timedelta) -> None:
        self._files = certificate, key, passphrase
        self._lifetime = lifetime
        self._stamp = stamp(*self._files)
        try:
            self._authority = Authority.load(*self._files)
        except AuthorityUnusable as error:
            raise CaUnusable(f"ca: {error}") from None

    def sign(
        self, public_key: ec.EllipticCurvePublicKey, trust_domain: str, node_id: str, hosts: Collection[str]
    ) -> bytes:
        """Issues a certificate (DER) for a node with these hosts."""
        subject = Subject(node_uri(trust_domain, node_id), node_id, hosts)
        leaf = self._current().sign(public_key, subject, self._lifetime)
        return leaf.public_bytes(serialization.Encoding.DER)

    def renew(self, present: bytes, lifetime: timedelta, public_key: ec.EllipticCurvePublicKey) -> bytes:
        """Issues a certificate (PEM) with the names of the present one, for at most `lifetime`."""
        try:
            return self._current().renew(present, min(lifetime, self._lifetime), public_key)
        except AuthorityUnusable as error:
            raise CaUnusable(str(error)) from None

    def _current(self) -> Authority:
        """Loads the files again if they have changed; while they do not match, the previous CA signs."""
        seen = stamp(*self._files)
        if seen != self._stamp:
            self._stamp = seen
            try:
                self._authority = Authority.load(*self._files)
            except AuthorityUnusable as error:
                log.warning("ca.unusable", problem=str(error))
            else:
                log.info("ca.reloaded", subject=self._authority.certificate.subject.rfc4514_string())
        return self._authority


def encrypt_key(clear: Path, encrypted: Path, passphrase: bytes) -> None:
    """Encrypts the key in `clear` under `passphrase` and writes it to `encrypted`; does not delete `clear`."""
    key = serialization.load_pem_private_key(clear.read_bytes(), password=None)
    sealed = serialization.BestAvailableEncryption(passphrase)
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, sealed)
    encrypted.touch(mode=0o600)
    encrypted.write_bytes(pem)
