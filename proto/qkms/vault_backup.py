"""Converts between the backups of Vault's transit engine and `KeyBundle`. Pure.

A backup is base64 of JSON with the key's `policy` and its `archived_keys`. If Vault would give a key's versions
another meaning, the backup holds the bundle itself, and a policy whose `type` Vault cannot decode.
"""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Mapping
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from google.protobuf.message import DecodeError

from qkms.crypto.unreadable import UNREADABLE
from qkms.errors import InvalidInput
from qkms.v1 import key_pb2 as pb

Json = Mapping[str, Any]

MAX_BYTES = 8 << 20
_MAX_RSA_BITS = 4096
_HMAC = 11
_TYPES: Mapping[int, Any] = {
    0: pb.AES_256_GCM,
    1: pb.ECDSA_P256_SHA256,
    2: pb.ED25519,
    3: pb.RSA_2048,
    4: pb.RSA_4096,
    5: pb.CHACHA20_POLY1305,
    6: pb.ECDSA_P384_SHA384,
    7: pb.ECDSA_P521_SHA512,
    8: pb.AES_128_GCM,
    9: pb.RSA_3072,
    _HMAC: pb.HMAC_SHA256,
}
_NUMBERS = {algorithm: number for number, algorithm in _TYPES.items()}
ALGORITHMS_OF_VAULT = frozenset(_NUMBERS)
_CIPHERS = (pb.AES_128_GCM, pb.AES_256_GCM, pb.CHACHA20_POLY1305)
_RSA = (pb.RSA_2048, pb.RSA_3072, pb.RSA_4096)
_CURVES: Mapping[Any, ec.EllipticCurve] = {
    pb.ECDSA_P256_SHA256: ec.SECP256R1(),
    pb.ECDSA_P384_SHA384: ec.SECP384R1(),
    pb.ECDSA_P521_SHA512: ec.SECP521R1(),
}
_FLAGS = {
    "derived": "derived",
    "convergent": "convergent_encryption",
    "exportable": "exportable",
    "allow_plaintext_backup": "allow_plaintext_backup",
    "deletion_allowed": "deletion_allowed",
    "imported": "Imported",
    "allow_rotation": "AllowImportedKeyRotation",
}
_COUNTS = {
    "min_decrypt_version": "min_decryption_version",
    "min_encrypt_version": "min_encryption_version",
    "min_available_version": "min_available_version",
    "key_size": "key_size",
}
_HKDF = 1
_CONVERGENT_VERSION = 3
_TEMPLATES = ("", "vault:v{{version}}:")
_OWN = "qkms_key_bundle"
_PRINTED = re.compile(r'^\s*"?backup"?:?[ \t]+"?([A-Za-z0-9+/=]+)', re.MULTILINE)
_INLINE = re.compile(r'"backup" ?: ?"([A-Za-z0-9+/=]+)"')
_REENCRYPT = "decrypt its data with Vault, and encrypt it under a new key"


def find_backup(output: str) -> str:
    """Returns the backup in what `vault read` prints as a table, JSON or YAML; otherwise the output itself."""
    found = _PRINTED.search(output) or _INLINE.search(output)
    return found[1] if found else output


def decode_backup(backup: str) -> pb.KeyBundle:
    """Reads a backup. Raises InvalidInput, which never quotes key material."""
    if len(backup) > MAX_BYTES:
        raise InvalidInput(f"has more than {MAX_BYTES >> 20} MiB; rewrap the oldest data, then trim the key")
    try:
        content = json.loads(b64decode("".join(backup.split()), validate=True))
    except ValueError, RecursionError:
        content = None
    if not isinstance(content, dict) or not isinstance(content.get("policy"), dict):
        raise InvalidInput("is not a complete backup of a transit key, as `vault read transit/backup/NAME` gives")
    try:
        if _OWN in content:
            return pb.KeyBundle.FromString(_read_bytes(content, _OWN))
        return _decode_policy(content["policy"], _read(_read(content, "archived_keys", dict), "keys", list))
    except InvalidInput:
        raise
    except (*UNREADABLE, ArithmeticError, DecodeError):
        raise InvalidInput("is damaged: it has an invalid key, time or number") from None


def encode_backup(bundle: pb.KeyBundle) -> str:
    """The inverse of `decode_backup`, for a bundle with at least one version. Secret."""
    if explain_incompatibility(bundle):
        content = {"policy": {"name": bundle.key_id, "type": "qkms"}, _OWN: _to_text(bundle.SerializeToString())}
    else:
        content = _encode_policy(bundle)
    return _to_text(json.dumps(content, separators=(",", ":")).encode())


def explain_incompatibility(bundle: pb.KeyBundle) -> str:
    """Why Vault cannot restore the key with the same meaning; empty if it can."""
    first = bundle.versions[0].version
    last = bundle.versions[-1].version
    native = [each.version for each in bundle.versions if each.format != pb.VERSION_FORMAT_VAULT]
    if bundle.algorithm not in _NUMBERS:
        return f"Vault has no such backups of {pb.KeyAlgorithm.Name(bundle.algorithm)} keys"
    if native and bundle.algorithm in _CIPHERS:
        return f"version {native[0]} has the native ciphertext format"
    return "its version numbers have gaps" if last - first >= len(bundle.versions) else ""


def _decode_policy(policy: Json, archive: list[Any]) -> pb.KeyBundle:
    bundle = pb.KeyBundle(key_id=_read(policy, "name", str), algorithm=_read_algorithm(policy))
    for kind, names in ((bool, _FLAGS), (int, _COUNTS)):
        for ours, theirs in names.items():
            setattr(bundle, ours, _read(policy, theirs, kind))
    if period_ns := _read(policy, "auto_rotate_period", int):
        bundle.rotation_period.FromNanoseconds(period_ns)
    if _read(policy, "soft_deleted", bool):
        raise InvalidInput("is of a soft-deleted key; undelete the key, and take another backup")
    if _read(policy, "version_template", str) not in _TEMPLATES:
        raise InvalidInput(f"has its own version_template, which is not supported; {_REENCRYPT}")
    if bundle.derived and _read(policy, "kdf", int) != _HKDF:
        raise InvalidInput(f"derives keys with hmac-sha256-counter, which is not supported; {_REENCRYPT}")
    # The policy has the usable versions. The archive has all that were not trimmed, after a blank for version 0.
    entries = dict(enumerate(archive, bundle.min_available_version))
    entries |= {int(number): entry for number, entry in _read(policy, "keys", dict).items()}
    latest = _read(policy, "latest_version", int)
    numbers = sorted(number for number in entries if 0 < number <= latest)
    usable = [number for number in numbers if number >= bundle.min_decrypt_version]
    if not usable or len(usable) != latest - max(1, bundle.min_decrypt_version) + 1:
        raise InvalidInput("is damaged: it lacks some versions from min_decryption_version to latest_version")
    for number in numbers:
        entry = _read(entries, number, dict)
        scheme = _read(entry, "convergent_version", int) or _read(policy, "convergent_version", int)
        if bundle.convergent and scheme != _CONVERGENT_VERSION:
            raise InvalidInput(
                f"has version {number} with an old scheme of convergent encryption, which is not supported; "
                "in Vault, rotate the key, rewrap its data, and trim the old versions"
            )
        bundle.versions.append(_decode_entry(bundle.algorithm, number, entry))
    return bundle


def _read_algorithm(policy: Json) -> Any:
    number = _read(policy, "type", int)
    if number in (_HMAC - 1, _HMAC):
        # OpenBao numbers these types differently. In both, only keys of type hmac have a size.
        number = _HMAC if _read(policy, "key_size", int) else -1
    if number not in _TYPES:
        raise InvalidInput(
            "has a key type that is not supported; the types are aes128-gcm96, aes256-gcm96, chacha20-poly1305, "
            "ed25519, ecdsa-p256, ecdsa-p384, ecdsa-p521, rsa-2048, rsa-3072, rsa-4096 and hmac"
        )
    return _TYPES[number]


def _decode_entry(algorithm: Any, number: int, entry: Json) -> pb.BundledVersion:
    material = _decode_material(algorithm, entry)
    if not material:
        raise InvalidInput(f"has no private key for version {number}; import that into Vault, or trim the version")
    chain = (x509.load_der_x509_certificate(b64decode(each)) for each in _read(entry, "certificate_chain", list))
    version = pb.BundledVersion(
        version=number,
        material=material,
        format=pb.VERSION_FORMAT_VAULT,
        hmac_key=b"" if algorithm == pb.HMAC_SHA256 else _read_bytes(entry, "hmac_key"),
        certificate_chain=b"".join(each.public_bytes(serialization.Encoding.PEM) for each in chain).decode(),
    )
    time = _read(entry, "time", str)
    if time and not time.startswith("0001-"):
        version.create_time.FromJsonString(time)
    else:
        version.create_time.FromSeconds(_read(entry, "creation_time", int))
    return version


def _decode_material(algorithm: Any, entry: Json) -> bytes:
    """Returns a version's material in the encoding that imports take; empty if it has only a public key."""
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
    if algorithm in _CURVES and (scalar := _read(entry, "ec_d", int)):
        point = ec.EllipticCurvePublicNumbers(
            _read(entry, "ec_x", int), _read(entry, "ec_y", int), _CURVES[algorithm]
        )
        key = ec.EllipticCurvePrivateNumbers(scalar, point).private_key()
    elif algorithm in _RSA and (numbers := _read(entry, "rsa_key", dict)):
        key = _build_rsa(numbers)
    else:
        material = _read_bytes(entry, "key")
        if algorithm == pb.ED25519 and material and material != _expand_seed(material[:32]):
            raise ValueError
        return material[:32] if algorithm == pb.ED25519 else material
    return key.private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _build_rsa(numbers: Json) -> rsa.RSAPrivateKey:
    """Skips the slow validation, which the node does when it imports the key."""
    (p, q) = _read(numbers, "Primes", list)
    d = _read(numbers, "D", int)
    if not all(type(each) is int and 0 < each.bit_length() <= _MAX_RSA_BITS for each in (p, q, d)):
        raise ValueError
    public = rsa.RSAPublicNumbers(_read(numbers, "E", int), _read(numbers, "N", int))
    private = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public)
    return private.private_key(unsafe_skip_rsa_key_validation=True)


def _expand_seed(seed: bytes) -> bytes:
    """Go's form of an Ed25519 private key: the seed, then the public key."""
    return seed + ed25519.Ed25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw()


def _encode_policy(bundle: pb.KeyBundle) -> dict[str, Any]:
    entries = {version.version: _encode_entry(bundle, version) for version in bundle.versions}
    first = min(entries)
    latest = max(entries)
    offset = first if first > 1 or bundle.min_available_version else 0
    min_decrypt = max(first, bundle.min_decrypt_version)
    policy = {theirs: getattr(bundle, ours) for ours, theirs in (_FLAGS | _COUNTS).items()} | {
        "name": bundle.key_id,
        "type": _NUMBERS[bundle.algorithm],
        "keys": {number: entry for number, entry in entries.items() if number >= min_decrypt},
        "kdf": _HKDF if bundle.derived else 0,
        "convergent_version": -1 if bundle.convergent else 0,
        "latest_version": latest,
        "archive_version": latest,
        "archive_min_version": offset,
        "min_available_version": offset,
        "min_decryption_version": min_decrypt,
        "min_encryption_version": bundle.min_encrypt_version and max(bundle.min_encrypt_version, min_decrypt),
        "auto_rotate_period": bundle.rotation_period.ToNanoseconds(),
        "key_size": len(bundle.versions[-1].material) if bundle.algorithm == pb.HMAC_SHA256 else 0,
    }
    return {"policy": policy, "archived_keys": {"keys": [*([] if offset else [{}]), *entries.values()]}}


def _encode_entry(bundle: pb.KeyBundle, version: pb.BundledVersion) -> dict[str, Any]:
    hmac_key = version.material if bundle.algorithm == pb.HMAC_SHA256 else version.hmac_key
    chain = (
        x509.load_pem_x509_certificates(version.certificate_chain.encode()) if version.certificate_chain else []
    )
    return _encode_material(bundle.algorithm, version.material) | {
        "hmac_key": _to_text(hmac_key) or None,
        "time": version.create_time.ToJsonString(),
        "creation_time": version.create_time.seconds,
        "convergent_version": _CONVERGENT_VERSION if bundle.convergent else 0,
        "certificate_chain": [_to_text(each.public_bytes(serialization.Encoding.DER)) for each in chain] or None,
    }


def _encode_material(algorithm: Any, material: bytes) -> dict[str, Any]:
    if algorithm in (*_CIPHERS, pb.HMAC_SHA256):
        return {"key": _to_text(material)}
    key: Any = serialization.load_der_private_key(material, None, unsafe_skip_rsa_key_validation=True)
    if algorithm == pb.ED25519:
        expanded = _expand_seed(key.private_bytes_raw())
        return {"key": _to_text(expanded), "public_key": _to_text(expanded[32:])}
    private = key.private_numbers()
    public = private.public_numbers
    if algorithm in _RSA:
        modulus = {"N": public.n, "E": public.e}
        return {"rsa_key": modulus | {"D": private.d, "Primes": [private.p, private.q]}, "rsa_public_key": modulus}
    pem = key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return {"ec_d": private.private_value, "ec_x": public.x, "ec_y": public.y, "public_key": pem.decode()}


def _read[T](parent: Mapping[Any, Any], name: str | int, kind: type[T]) -> T:
    """As in Go, an absent field has the zero value of its type."""
    value = parent.get(name)
    if value is None:
        return kind()
    if type(value) is not kind:
        raise InvalidInput(f"is damaged: {name} has the wrong type")
    return value


def _read_bytes(parent: Json, name: str) -> bytes:
    try:
        return b64decode(_read(parent, name, str), validate=True)
    except ValueError:
        raise InvalidInput(f"is damaged: {name} is not base64") from None


def _to_text(value: bytes) -> str:
    return b64encode(value).decode()
