"""Tells whether the CA behind a login token is still in its CA file."""

import hashlib
import time
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from qkms.certificates import UNREADABLE
from qkms.programs.files import stamp
from qkms.programs.pem import read_pem

RECHECK_S = 0.5


class TrustedCas:
    """The SHA-256 fingerprints, in hexadecimal, of the certificates in a file; none while it is unreadable."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stamp: object = None
        self._recheck_s = 0.0
        self._fingerprints: frozenset[str] = frozenset()

    def __contains__(self, fingerprint: object) -> bool:
        # Before a refusal, always: the CA may have just been added, and its clients can log in at once.
        if fingerprint not in self._fingerprints or time.monotonic() >= self._recheck_s:
            self._reload()
        return fingerprint in self._fingerprints

    def _reload(self) -> None:
        self._recheck_s = time.monotonic() + RECHECK_S
        seen = stamp(self._path)
        if seen == self._stamp:
            return
        try:
            certificates = x509.load_pem_x509_certificates(read_pem(self._path))
        except (OSError, *UNREADABLE):
            self._stamp, self._fingerprints = None, frozenset()  # try again: the error may be temporary
            return
        self._stamp = seen
        self._fingerprints = frozenset(
            hashlib.sha256(one.public_bytes(Encoding.DER)).hexdigest() for one in certificates
        )
