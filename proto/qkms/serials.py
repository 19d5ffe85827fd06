"""Serial numbers that carry a certificate's lineage. Pure.

A lineage is a certificate together with all that were renewed from it, directly or not. Whoever steals one of them
can renew it, so a revocation covers them all. The serial number tells the lineage, without a look-up:

    "qkm" (3 bytes) | lineage (6) | issue time of its first certificate, in milliseconds (6) | random (5)

`notBefore` cannot tell that time: it is backdated, and each renewal has its own. A certificate with any other
serial number, from an earlier release or another CA, begins a lineage that is named by the hash of that number.
"""

import hashlib
import re

LINEAGE_BYTES = 6
NONCE_BYTES = 5
MAX_SERIAL_DIGITS = 40
"""Hexadecimal digits: RFC 5280 allows 20 bytes."""

_MARK = b"qkm"
_TIME_BYTES = 6
_LAYOUT = re.compile(f"{_MARK.hex().upper()}(?P<lineage>.{{12}})(?P<time>.{{12}}).{{10}}")
_WRITTEN = re.compile(r"(?:serial=-?)?(?:0x)?([0-9a-f]{1,80})|[0-9]+ \(0x([0-9a-f]{1,80})\)", re.IGNORECASE)
_SEPARATED = re.compile(r"[0-9a-f]{2}(?:[-\s][0-9a-f]{2})+", re.IGNORECASE)
_DECIMAL = re.compile(r"[1-9][0-9]{1,79}")
_INVISIBLE = dict.fromkeys(map(ord, "\u200e\u200f\ufeff"))
"""Windows copies these with a serial number."""


def build_serial(lineage: bytes, first_issue_ms: int, nonce: bytes) -> int:
    """Returns a serial number of 20 bytes, the limit of RFC 5280."""
    assert (len(lineage), len(nonce)) == (LINEAGE_BYTES, NONCE_BYTES)
    return int.from_bytes(_MARK + lineage + max(0, first_issue_ms).to_bytes(_TIME_BYTES) + nonce)


def format_serial(number: int) -> str:
    """Writes a serial number as OpenSSL does: whole bytes in upper-case hexadecimal. A sign is dropped."""
    digits = f"{abs(number):X}"
    return digits.zfill(len(digits) + len(digits) % 2)


def parse_serial(text: str) -> str:
    """Normalises a hexadecimal serial number, as OpenSSL, Vault or Windows writes it. Raises ValueError."""
    text = text.translate(_INVISIBLE).strip()
    match = _WRITTEN.fullmatch(re.sub(r"[-\s]", "", text) if _SEPARATED.fullmatch(text) else text.replace(":", ""))
    if match is None:
        raise ValueError("is not a serial number in hexadecimal")
    return format_serial(int(match[1] or match[2], 16))


def parse_decimal_serial(text: str) -> str:
    """Normalises a serial number that could be decimal, as if it were. Empty if it can only be hexadecimal."""
    text = text.translate(_INVISIBLE).strip()
    return format_serial(int(text)) if _DECIMAL.fullmatch(text) else ""


def has_lineage(serial: str) -> bool:
    """Whether a normalised serial number has the layout above, as those of a cluster's CAs do."""
    return _LAYOUT.fullmatch(serial) is not None


def read_lineage(serial: str) -> str:
    """Returns the lineage of a normalised serial number, in upper-case hexadecimal."""
    match = _LAYOUT.fullmatch(serial)
    return match["lineage"] if match else hashlib.sha256(serial.encode()).digest()[:LINEAGE_BYTES].hex().upper()


def read_first_issue_ms(serial: str, not_before_ms: int) -> int:
    """Returns when the first certificate of a lineage was issued: `not_before_ms`, unless the serial tells."""
    match = _LAYOUT.fullmatch(serial)
    return int(match["time"], 16) if match else not_before_ms
