"""HKDF with SHA-256 (RFC 5869), as two separate steps.

Extract and expand are separate because the root and the session schedule put
secrets both in the salt and in the input key material (HMAC as a dual PRF).
"""

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.hmac import HMAC
from cryptography.hazmat.primitives.kdf.hkdf import HKDF, HKDFExpand

from qkms.errors import InvalidInput

HASH_BYTES = 32
MAX_OUTPUT = 255 * HASH_BYTES
_SHA256 = SHA256()

Octets = bytes | bytearray | memoryview


def extract(salt: Octets, ikm: Octets) -> bytes:
    """HKDF-Extract: a pseudorandom key of 32 bytes. An empty salt means 32 zero bytes (RFC 5869, 2.2)."""
    return HKDF.extract(_SHA256, bytes(salt) or None, ikm)


def expand(prk: Octets, info: bytes, length: int) -> bytes:
    """HKDF-Expand: `length` bytes, 1 to 8160. Raises InvalidInput for others, or for a `prk` under 32 bytes."""
    return _expansion(prk, info, length).derive(prk)


def expand_into(prk: Octets, info: bytes, buffer: bytearray) -> int:
    """HKDF-Expand into the whole `buffer`, which the caller can wipe; returns the number of bytes written.

    Raises InvalidInput like `expand`.
    """
    return _expansion(prk, info, len(buffer)).derive_into(prk, buffer)


class Expander:
    """HKDF-Expand for many calls with one `prk`, which is hashed only once. Raises InvalidInput like `expand`."""

    __slots__ = ("_new_mac",)

    def __init__(self, prk: Octets) -> None:
        _require_key(prk)
        self._new_mac = HMAC(bytes(prk), _SHA256).copy

    def first_block(self, info: bytes) -> bytes:
        """The first 32 bytes of the output."""
        mac = self._new_mac()
        mac.update(info + b"\x01")
        return mac.finalize()

    def two_blocks(self, info: bytes) -> tuple[bytes, bytes]:
        """The first 64 bytes of the output, in two halves."""
        mac = self._new_mac()
        mac.update(info + b"\x01")
        first = mac.finalize()
        mac = self._new_mac()
        mac.update(first + info + b"\x02")
        return first, mac.finalize()


def _require_key(prk: Octets) -> None:
    if len(prk) < HASH_BYTES:
        raise InvalidInput(f"a pseudorandom key must have at least {HASH_BYTES} bytes, not {len(prk)}")


def _expansion(prk: Octets, info: bytes, length: int) -> HKDFExpand:
    _require_key(prk)
    if not 1 <= length <= MAX_OUTPUT:
        raise InvalidInput(f"HKDF-Expand returns 1 to {MAX_OUTPUT} bytes, not {length}")
    return HKDFExpand(algorithm=_SHA256, length=length, info=info)
