"""Warns the operator of certificates that expire soon: this node's own, and those it uses with KMEs.

The node never renews the latter, because a KME may recognise the node by that exact certificate.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta

from qkms.pki.renewal import is_expiring
from qkms_node.config.qkd import KmeSection
from qkms_node.pki import tls_files
from qkms_qkd.http.tls import TlsFiles


def describe_expiry(whose: str, begin: datetime, end: datetime, now: datetime) -> str:
    """Warns if at most a sixth of a certificate's lifetime is left; returns an empty string otherwise."""
    left = end - now
    if not is_expiring(begin, end, now):
        return ""
    state = "has expired" if left <= timedelta(0) else f"expires in {_format_duration(left)}"
    return f"the certificate {whose} {state}, at {end:%Y-%m-%d %H:%M} UTC"


class KmeCertificates:
    """The certificates for KMEs that have one of their own."""

    def __init__(self, kmes: Sequence[KmeSection]) -> None:
        self._files = {
            kme.kme_id: TlsFiles(kme.certificate, kme.certificate, kme.private_key)
            for kme in kmes
            if kme.certificate is not None and kme.private_key is not None
        }
        self._seen: dict[str, tuple[tls_files.Stamp, datetime, datetime]] = {}

    def warnings(self, now: datetime) -> tuple[str, ...]:
        """Warnings for those that expire soon. Unreadable files are reported by their links."""
        found = []
        for kme, files in self._files.items():
            stamp = tls_files.stamp(files)
            if kme not in self._seen or self._seen[kme][0] != stamp:
                try:
                    self._seen[kme] = stamp, *tls_files.validity(files)
                except tls_files.TlsFilesInvalid:
                    continue
            if warning := describe_expiry(f"for KME {kme}", *self._seen[kme][1:], now):
                found.append(f"{warning}; register a new one with the KME, then replace {files.certificate}")
        return tuple(found)


def _format_duration(left: timedelta) -> str:
    if left >= timedelta(days=2):
        return f"{left.days} days"
    if left >= timedelta(hours=2):
        return f"{left // timedelta(hours=1)} hours"
    if left >= timedelta(minutes=2):
        return f"{left // timedelta(minutes=1)} minutes"
    return f"{max(1, left // timedelta(seconds=1))} s"
