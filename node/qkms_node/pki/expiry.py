"""Reads when the certificates in a file expire, and says it in words."""

from datetime import datetime, timedelta
from functools import lru_cache
from pathlib import Path

from cryptography import x509

from qkms.crypto.unreadable import UNREADABLE
from qkms.fs.atomic import Stamp
from qkms.fs.pem import read_pem
from qkms.pki.authority import is_node_intermediate
from qkms_qkd.http.tls import read_ca

Validity = tuple[datetime, datetime]


def describe_end(what: str, end: datetime, now: datetime) -> str:
    """Says when a certificate expires."""
    state = "has expired" if end <= now else f"expires in {_format_duration(end - now)}"
    return f"{what} {state}, at {end:%Y-%m-%d %H:%M} UTC"


@lru_cache(maxsize=64)
def read_validities(path: Path, _: Stamp) -> list[Validity]:
    """Returns the periods of validity of the certificates in a file, except those of nodes' intermediates.

    The second argument, the file's stamp, serves only as a key for the cache. A read error raises OSError, so that
    a passing fault is not cached. A damaged file gives an empty list, because the code that uses the file reports
    the damage.
    """
    try:
        found = x509.load_pem_x509_certificates(read_pem(read_ca(path)))
        return [
            (each.not_valid_before_utc, each.not_valid_after_utc)
            for each in found
            if not is_node_intermediate(each)
        ]
    except UNREADABLE:
        return []


def _format_duration(left: timedelta) -> str:
    if left >= timedelta(days=2):
        return f"{left.days} days"
    if left >= timedelta(hours=2):
        return f"{left // timedelta(hours=1)} hours"
    if left >= timedelta(minutes=2):
        return f"{left // timedelta(minutes=1)} minutes"
    return f"{max(1, left // timedelta(seconds=1))} s"
