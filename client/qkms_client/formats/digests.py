"""Hashes a message of any length, so that a signature of its digest is the standard signature of the message."""

import hashlib
from collections.abc import Iterable

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from qkms_client.types import PublicKey
from qkms_client.types.arguments import Octets
from qkms_client.types.jwk import load_public_key

MAX_CONTEXT_BYTES = 255
_MU_BYTES = 64


def compute_mu(raw_public_key: bytes, context: bytes, parts: Iterable[Octets]) -> bytes:
    """Returns ML-DSA's message representative (FIPS 204, algorithms 2 and 7). Raises ValueError."""
    if len(context) > MAX_CONTEXT_BYTES:
        raise ValueError(f"context is {len(context)} bytes, the limit is {MAX_CONTEXT_BYTES}")
    mu = hashlib.shake_256(
        hashlib.shake_256(raw_public_key).digest(_MU_BYTES) + bytes([0, len(context)]) + context
    )
    for part in parts:
        mu.update(part)
    return mu.digest(_MU_BYTES)


def compute_digest(
    public: PublicKey, parts: Iterable[Octets], context: bytes, hash_algorithm: str | None
) -> tuple[bytes, bytes] | None:
    """Returns the digest for this key, and the context to send with it. None if the key signs no digests."""
    if public.algorithm.startswith("ML_DSA_"):
        raw = load_public_key(public.public_key).public_bytes(Encoding.Raw, PublicFormat.Raw)
        return compute_mu(raw, context, parts), b""
    if not public.algorithm.startswith(("ECDSA_", "RSA_")):
        return None
    bits = public.algorithm.partition("_SHA")[2] or "256"
    digest = hashlib.new(hash_algorithm or f"sha{bits}")
    for part in parts:
        digest.update(part)
    return digest.digest(), context
