"""Converts private keys with an uncommon AlgorithmIdentifier to the common one.

An RSA key may be restricted to PSS signatures (RFC 4055; `openssl genpkey -algorithm RSA-PSS`), and an elliptic
curve key may list the parameters of its curve instead of naming it (RFC 3279, 2.3.5; `ec_param_enc:explicit`).
"""

from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_der_private_key,
)

from qkms.crypto import der
from qkms.crypto.unreadable import UNREADABLE
from qkms.errors import InvalidInput
from qkms_node.keys.encodings.identifiers import NAMES, RSA
from qkms_node.keys.encodings.pkcs8 import PrivateKeyInfo
from qkms_node.keys.errors import MaterialRejected

_ELLIPTIC = bytes.fromhex("2a8648ce3d0201")
_RSASSA_PSS = bytes.fromhex("2a864886f70d01010a")
_HASH = 0xA0
_MASK = 0xA1
_SALT = 0xA2
_SALT_BYTES = 32
"""The salt length of PSS signatures made by the cluster."""


def _identifiers(algorithm: str, *parameters: bytes) -> tuple[bytes, ...]:
    identifier = der.tlv(der.OBJECT_IDENTIFIER, bytes.fromhex(algorithm))
    return tuple(der.tlv(der.SEQUENCE, identifier + each) for each in parameters)


_SHA256 = _identifiers("608648016503040201", b"", b"\x05\x00")
_MGF1_SHA256 = _identifiers("2a864886f70d010108", *_SHA256)


def signing_rsa(info: PrivateKeyInfo) -> PrivateKeyInfo:
    """Converts an RSA key restricted to PSS to a plain one. Raises MaterialRejected for unsupported parameters."""
    kind, parameters = _parts(info.algorithm)
    if kind != _RSASSA_PSS:
        return info
    if parameters and not _allows_sha256(parameters):
        raise MaterialRejected(
            "it is restricted to PSS with a hash other than SHA-256 or a salt longer than 32 bytes, which the "
            "cluster does not support"
        )
    return PrivateKeyInfo(RSA, info.private, info.public)


def named_curve(info: PrivateKeyInfo) -> PrivateKeyInfo:
    """Converts an elliptic curve key with explicit parameters to a named curve. Raises MaterialRejected."""
    kind, parameters = _parts(info.algorithm)
    if kind != _ELLIPTIC or not der.begins_with(parameters, der.SEQUENCE):
        return info
    try:
        key = load_der_private_key(PrivateKeyInfo(info.algorithm, info.private).to_bytes(), None)
    except UNREADABLE:
        raise MaterialRejected(
            "its explicit curve parameters are not supported; convert it to a named curve: "
            "openssl pkey -in KEY -ec_param_enc named_curve -out COPY"
        ) from None
    named = PrivateKeyInfo.from_bytes(key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()))
    return PrivateKeyInfo(named.algorithm, named.private, info.public)


def describe(algorithm: bytes) -> str:
    """A readable name of an AlgorithmIdentifier."""
    if algorithm in NAMES:
        return NAMES[algorithm]
    kind, _ = _parts(algorithm)
    if kind == _RSASSA_PSS:
        return "RSA restricted to PSS signatures"
    return "an unsupported elliptic curve" if kind == _ELLIPTIC else f"unsupported (OID {_dotted(kind)})"


def _parts(algorithm: bytes) -> tuple[bytes, bytes]:
    """The object identifier of an AlgorithmIdentifier, and its parameters in DER."""
    try:
        return der.first(der.whole(algorithm, der.SEQUENCE), der.OBJECT_IDENTIFIER)
    except InvalidInput as error:
        raise MaterialRejected(f"its AlgorithmIdentifier is malformed: {error}") from None


def _allows_sha256(parameters: bytes) -> bool:
    """Returns True if RSASSA-PSS-params allow signatures with SHA-256 throughout and a salt of 32 bytes."""
    found = {_SALT: der.tlv(der.INTEGER, b"\x14")}
    try:
        rest = der.whole(parameters, der.SEQUENCE)
        for tag in (_HASH, _MASK, _SALT):
            if der.begins_with(rest, tag):
                found[tag], rest = der.first(rest, tag)
        salt = int.from_bytes(der.whole(found[_SALT], der.INTEGER), "big")
    except InvalidInput as error:
        raise MaterialRejected(f"its PSS parameters are malformed: {error}") from None
    return found.get(_HASH) in _SHA256 and found.get(_MASK) in _MGF1_SHA256 and salt <= _SALT_BYTES and not rest


def _dotted(identifier: bytes) -> str:
    arcs = [0]
    for octet in identifier:
        arcs[-1] = arcs[-1] << 7 | octet & 0x7F
        if octet < 0x80:
            arcs.append(0)
    root = min(arcs[0] // 40, 2)
    return ".".join(map(str, (root, arcs[0] - 40 * root, *arcs[1:-1])))
