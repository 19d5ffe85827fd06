"""Tells which requests of CryptoService one admission can serve: those of an equal kind (`Operation.kind`).

A kind has every field that a handler reads only from its first request. Of a context it has the names, because
access rules and keys can require names, but never values.
"""

from collections.abc import Hashable

from qkms.crypto.limits import MAX_CONTEXT_PAIRS
from qkms.v1 import crypto_pb2 as pb
from qkms_node.service.crypto.encryption import read_version

_WithContext = (
    pb.EncryptRequest | pb.DecryptRequest | pb.RewrapRequest | pb.GenerateDataKeyRequest | pb.DeriveKeyRequest
)
_WithSignature = pb.SignRequest | pb.VerifyRequest


def of_encrypt(request: _WithContext) -> Hashable:
    """Returns the key, the names in the context, and the consistency."""
    context = request.context
    # A larger context is refused anyway, and no limit would bound the time to list its names.
    names = frozenset(context) if 0 < len(context) <= MAX_CONTEXT_PAIRS else None
    return request.name, names, request.HasField("consistency") and request.consistency.SerializeToString()


def of_decrypt(request: pb.DecryptRequest) -> Hashable:
    """Adds the versions that the request and its ciphertext name."""
    return of_encrypt(request), request.version, read_version(request.ciphertext)


def of_rewrap(request: pb.RewrapRequest) -> Hashable:
    """Adds the version of the ciphertext."""
    return of_encrypt(request), read_version(request.ciphertext)


def of_derive(request: pb.DeriveKeyRequest) -> Hashable:
    """Adds the version and the length."""
    return of_encrypt(request), request.version, request.length


def of_verify_mac(request: pb.MacRequest | pb.VerifyMacRequest | _WithSignature) -> Hashable:
    """Returns the key, the version and the consistency."""
    consistency = request.HasField("consistency") and request.consistency.SerializeToString()
    return request.name, request.version, consistency


def of_mac(request: pb.MacRequest) -> Hashable:
    """Adds whether the MACs of all versions are wanted."""
    return of_verify_mac(request), request.all_versions


def of_signature(request: _WithSignature) -> Hashable:
    """Adds the parameters, which each response repeats."""
    return of_verify_mac(request), request.HasField("parameters") and request.parameters.SerializeToString()
