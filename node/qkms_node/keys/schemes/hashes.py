"""The hashes that a request can name, by their names in Vault's API."""

from collections.abc import Mapping

from cryptography.hazmat.primitives import hashes

HASHES: Mapping[str, hashes.HashAlgorithm] = {
    "sha1": hashes.SHA1(),  # noqa: S303  # only on request, for signatures and MACs that others have made with it
    "sha2-224": hashes.SHA224(),
    "sha2-256": hashes.SHA256(),
    "sha2-384": hashes.SHA384(),
    "sha2-512": hashes.SHA512(),
    "sha3-224": hashes.SHA3_224(),
    "sha3-256": hashes.SHA3_256(),
    "sha3-384": hashes.SHA3_384(),
    "sha3-512": hashes.SHA3_512(),
}

NO_HASH = "none"
"""For signatures of a digest whose hash is not named."""


def compute_hash(data: bytes, name: str) -> bytes:
    """The digest of `data` with one of HASHES."""
    return hashes.Hash.hash(HASHES[name], data)
