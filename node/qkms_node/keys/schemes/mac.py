"""HMAC (RFC 2104, FIPS 198-1) with the algorithm's own hash, or one that the request names.

A key is never used for both derivation and MACs: HKDF-Expand is an HMAC under the same key, so a
caller who can request MACs of chosen data could compute derived keys. Only the key of the check value
is derived from every kind of material, so the input whose MAC would reveal it is refused, with every hash.
KMIP is the exception: its usage masks may give an AES key both purposes, so it refuses every derivation's input.
"""

from hmac import compare_digest

from cryptography.hazmat.primitives.hashes import HashAlgorithm
from cryptography.hazmat.primitives.hmac import HMAC

from qkms.crypto import labels
from qkms.crypto.hkdf import HASH_BYTES, Octets
from qkms_node.keys.errors import InputRefused
from qkms_node.keys.hierarchy.version import CHECK_KEY_INPUT
from qkms_node.keys.schemes.hashes import HASHES
from qkms_node.keys.schemes.scheme import MacScheme, RandomBytes
from qkms_node.keys.secret import VersionSecret

_LABEL = labels.CHECK_VALUE.partition(b"/")[0] + b"/"
"""Begins every label."""
_LABEL_OFFSETS = (2, HASH_BYTES + 2)
"""Where HKDF-Expand puts the label, after its length: in the first block, and in later ones."""


def refuse_derivation(data: bytes) -> None:
    """Raises InputRefused for data whose HMAC under a version's material could be a derived key."""
    if any(data.startswith(_LABEL, offset) for offset in _LABEL_OFFSETS):
        raise InputRefused("data", "is reserved for deriving keys; send other data")


def compute_hmac(key: Octets, data: bytes, hash_name: str) -> bytes:
    """The HMAC with one of HASHES. If anything is derived from `key`, call `refuse_derivation` first."""
    state = HMAC(key, HASHES[hash_name])
    state.update(data)
    return state.finalize()


class Hmac(MacScheme):
    """HMAC with its full output."""

    def __init__(self, digest: HashAlgorithm) -> None:
        self._digest = digest

    def draw(self, random: RandomBytes) -> VersionSecret:
        """A key as long as the hash; a longer one adds no security (NIST SP 800-107, 5.3.4)."""
        return VersionSecret(random(self._digest.digest_size))

    def mac(self, material: VersionSecret, data: bytes, hash_name: str = "") -> bytes:
        """The MAC. Raises InputRefused for the one input that is reserved for check values."""
        if data == CHECK_KEY_INPUT:
            raise InputRefused("data", "is reserved for computing check values of keys; send other data")
        return self._mac(material, data, hash_name)

    def verify(self, material: VersionSecret, data: bytes, mac: bytes, hash_name: str = "") -> bool:
        """Returns True if `mac` is the full MAC of `data`; a truncated one does not match."""
        return compare_digest(self._mac(material, data, hash_name), mac)

    def _mac(self, material: VersionSecret, data: bytes, hash_name: str) -> bytes:
        if hash_name and HASHES[hash_name].name != self._digest.name:
            return compute_hmac(material.reveal(), data, hash_name)
        state = material.loaded(self._load).copy()
        state.update(data)
        return state.finalize()

    def _load(self, material: memoryview) -> HMAC:
        return HMAC(material, self._digest)
