"""Converts between the Key Material of KMIP and what the cluster imports and exports. Pure.

| object | formats | algorithm of its key |
|---|---|---|
| AES-128, -192, -256 | Raw, Transparent Symmetric Key | AES_n_GCM |
| HMAC-SHA256, HMAC-SHA512 | the same | HMAC_SHA256, HMAC_SHA512 |
| other symmetric keys | the same | SECRET_DATA |
| symmetric key that only its client understands | Opaque | SECRET_DATA |
| secret data | Raw, Opaque | SECRET_DATA |
| RSA private key | PKCS #1, PKCS #8 | RSA_n |
| RSA public key | PKCS #1, X.509 | SECRET_DATA, with the SubjectPublicKeyInfo |
"""

from msgspec.structs import replace

from qkms_node.api.convert.kmip_objects import SHAPES, Shape
from qkms_node.api.convert.mechanisms import HMAC_KEY_SIZES, encode_pkcs1, parse_rsa_key
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.enumerations import Algorithm, KeyFormat, ObjectType, Reason
from qkms_node.frontends.kmip.fields import Failure, check_fields, declare, format_name
from qkms_node.frontends.kmip.tags import Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

STORED = "SECRET_DATA"
TRANSPARENT = declare("Key Material of a Transparent Symmetric Key", Tag.KEY)
_FORMATS: dict[int, tuple[KeyFormat, ...]] = {
    ObjectType.SYMMETRIC_KEY: (KeyFormat.RAW, KeyFormat.TRANSPARENT_SYMMETRIC_KEY, KeyFormat.OPAQUE),
    ObjectType.SECRET_DATA: (KeyFormat.RAW, KeyFormat.OPAQUE),
    ObjectType.PRIVATE_KEY: (KeyFormat.PKCS_1, KeyFormat.PKCS_8),
    ObjectType.PUBLIC_KEY: (KeyFormat.PKCS_1, KeyFormat.X_509),
}
_HMACS = {shape.algorithm: name for name, shape in SHAPES.items() if name.startswith("HMAC_")}
_ASYMMETRIC = {
    Algorithm[name] for name in ("RSA", "DSA", "ECDSA", "DH", "ECDH", "ECMQV", "EC", "ED25519", "ED448")
}
_WITH_PARITY = (Algorithm.DES, Algorithm.TRIPLE_DES)


def parse_material(claimed: Shape, item: Item) -> tuple[Shape, str, bytes]:
    """Returns the complete shape, the algorithm of the key, and the material to import."""
    _require_format(claimed.key_format, _FORMATS[claimed.object_type])
    data = _read_bytes(claimed.key_format, item)
    if claimed.object_type in (ObjectType.PRIVATE_KEY, ObjectType.PUBLIC_KEY):
        return _parse_rsa(claimed, data)
    if claimed.object_type == ObjectType.SECRET_DATA or claimed.key_format == KeyFormat.OPAQUE:
        return claimed, STORED, data
    bits = 8 * len(data) if claimed.bits in (0, len(data)) else claimed.bits  # release 0.1.0 also took bytes
    shape = replace(claimed, algorithm=int(claimed.algorithm or Algorithm.AES), bits=bits)
    if shape.algorithm in _ASYMMETRIC:
        raise InvalidField("Cryptographic Algorithm", "must be that of a symmetric key")
    if shape.bits != 8 * len(data) and not (shape.algorithm in _WITH_PARITY and shape.bits == 7 * len(data)):
        raise InvalidField("Cryptographic Length", f"is {shape.bits}, but the key has {8 * len(data)} bits")
    if shape.algorithm != Algorithm.AES:
        return shape, _HMACS.get(shape.algorithm, STORED) if len(data) in HMAC_KEY_SIZES else STORED, data
    if shape.bits not in (128, 192, 256, 512):
        raise InvalidField("Key Material", f"has {shape.bits} bits; AES has 128, 192 or 256, and 512 for XTS")
    return shape, STORED if shape.bits == 512 else f"AES_{shape.bits}_GCM", data


def choose_format(shape: Shape, asked: int) -> int:
    """Returns the format for Get: by default, the one in which the object was registered."""
    formats = _FORMATS[shape.object_type]
    if shape.object_type == ObjectType.SYMMETRIC_KEY:
        formats = formats[-1:] if shape.key_format == KeyFormat.OPAQUE else formats[:-1]
    _require_format(asked or shape.key_format, formats)
    return asked or shape.key_format


def encode_material(shape: Shape, exported: bytes, key_format: int) -> bytes:
    """Returns the bytes of exported material in a format."""
    if key_format == KeyFormat.PKCS_1:
        return encode_pkcs1(exported, is_private=shape.object_type == ObjectType.PRIVATE_KEY)
    is_padded = shape.object_type == ObjectType.SYMMETRIC_KEY and shape.algorithm in _HMACS
    return exported[: shape.bits // 8] if is_padded and key_format != KeyFormat.OPAQUE else exported


def build_material(data: bytes, key_format: int) -> Item:
    """Builds the Key Material from the result of `encode_material`."""
    if key_format == KeyFormat.TRANSPARENT_SYMMETRIC_KEY:
        return structure(Tag.KEY_MATERIAL, [Item(Tag.KEY, Type.BYTES, data)])
    return Item(Tag.KEY_MATERIAL, Type.BYTES, data)


def digest_input(shape: Shape, exported: bytes) -> tuple[int, bytes]:
    """Returns the format and the bytes that the Digest is computed of."""
    key_format = KeyFormat.RAW if shape.key_format == KeyFormat.TRANSPARENT_SYMMETRIC_KEY else shape.key_format
    return key_format, encode_material(shape, exported, key_format)


def _require_format(key_format: int, formats: tuple[KeyFormat, ...]) -> None:
    if key_format not in formats:
        names = " or ".join(map(format_name, formats))
        raise Failure(Reason.KEY_FORMAT_TYPE_NOT_SUPPORTED, f"Key Format Type: must be {names} for this object")


def _read_bytes(key_format: int, item: Item) -> bytes:
    if key_format == KeyFormat.TRANSPARENT_SYMMETRIC_KEY:
        check_fields(TRANSPARENT, item)
        return bytes(item.read(Tag.KEY, Type.BYTES, b""))
    if item.kind is not Type.BYTES:
        raise InvalidField("Key Material", "must be a byte string in this Key Format Type")
    return bytes(item.value)


def _parse_rsa(claimed: Shape, data: bytes) -> tuple[Shape, str, bytes]:
    if claimed.algorithm not in (0, Algorithm.RSA):
        raise InvalidField("Cryptographic Algorithm", "must be RSA for a private or public key")
    is_private = claimed.object_type == ObjectType.PRIVATE_KEY
    is_pkcs1 = claimed.key_format == KeyFormat.PKCS_1
    material, bits = parse_rsa_key("Key Material", data, is_private=is_private, is_pkcs1=is_pkcs1)
    algorithm = f"RSA_{bits}" if is_private else STORED
    if claimed.bits not in (0, bits):
        raise InvalidField("Cryptographic Length", f"is {claimed.bits}, but the modulus has {bits} bits")
    return replace(claimed, algorithm=int(Algorithm.RSA), bits=bits), algorithm, material
