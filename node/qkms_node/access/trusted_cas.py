"""Tells whether the CA behind a login token is still in its CA file."""

import hashlib
import re
import ssl
import time
from collections.abc import Callable
from pathlib import Path

from qkms.fs.atomic import stamp
from qkms.fs.pem import read_pem
from qkms.tls import TlsFilesError
from qkms_node.access.ca_bundles import BeingRewritten

RECHECK_S = 0.5
# Not parsed as X.509: OpenSSL trusts some certificates that a stricter parser refuses.
_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")


class TrustedCas:
    """The SHA-256 fingerprints, in hexadecimal, of the certificates in a file; none while it is unreadable."""

    def __init__(self, path: Path, read: Callable[[Path], bytes] = read_pem) -> None:
        self._path = path
        self._read = read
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
            found = _list_fingerprints(self._read(self._path))
        except BeingRewritten as rewrite:
            self._stamp = None
            self._fingerprints = _list_fingerprints(rewrite.previous.pem)
        except OSError, ValueError, TlsFilesError:
            # try again: the error may be temporary
            self._stamp = None
            self._fingerprints = frozenset()
        else:
            self._stamp = seen
            self._fingerprints = found


def _list_fingerprints(pem: bytes) -> frozenset[str]:
    blocks = _CERTIFICATE.findall(pem.decode("ascii", "replace"))
    return frozenset(hashlib.sha256(ssl.PEM_cert_to_DER_cert(block)).hexdigest() for block in blocks)
