"""Converts between KeyBundle and the arguments of the use cases that import and export whole keys."""

from qkms.key_ids import is_key_id
from qkms.v1 import key_pb2 as pb
from qkms.vault_backup import ALGORITHMS_OF_VAULT
from qkms_node.api.convert.mapping import timestamp
from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import MACS
from qkms_node.keys.origin import Format
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.service.keys.key_exports import KeyBackup
from qkms_node.service.keys.key_imports import ForeignVersion, check_count

MAX_HMAC_KEY_BYTES = 512
_FLAGS = ("derived", "convergent", "allow_plaintext_backup", "imported", "allow_rotation", "moved")


def read_settings(bundle: pb.KeyBundle, key_id: str, request_id: str) -> tuple[pb.CreateKeyRequest, TransitRecord]:
    """Returns the request that would create the bundle's key, and the key's Vault settings.

    The caller must validate both.
    """
    general = pb.CreateKeyRequest(
        request_id=request_id,
        key_id=key_id,
        algorithm=bundle.algorithm,
        exportable=bundle.exportable,
        deletion_protection=not bundle.deletion_allowed,
        rotation_period=bundle.rotation_period if bundle.rotation_period.ByteSize() else None,
    )
    flags = {name: getattr(bundle, name) for name in _FLAGS}
    flags["moved"] |= any(version.format == pb.VERSION_FORMAT_VAULT for version in bundle.versions)
    min_available = _limit_min_available(bundle.min_available_version, bundle.min_decrypt_version)
    return general, TransitRecord(**flags, key_size=bundle.key_size, min_available=min_available)


def read_versions(bundle: pb.KeyBundle) -> list[ForeignVersion]:
    """Raises InvalidField."""
    check_count(len(bundle.versions))
    return [_read_version(bundle, version) for version in bundle.versions]


def build_bundle(backup: KeyBackup, name: str) -> pb.KeyBundle:
    """The bundle of a key that has Vault's settings. Secret."""
    key = backup.key
    settings = backup.key.transit or TransitRecord()
    bundle = pb.KeyBundle(
        key_id=name,
        algorithm=pb.KeyAlgorithm.Value(key.algorithm),
        min_decrypt_version=key.min_decrypt,
        min_encrypt_version=key.min_encrypt,
        min_available_version=_limit_min_available(settings.min_available, key.min_decrypt),
        exportable=key.exportable,
        deletion_allowed=not key.deletion_protection,
        key_size=settings.key_size,
        **{flag: getattr(settings, flag) for flag in _FLAGS},
    )
    if key.rotation_period_ms:
        bundle.rotation_period.FromMilliseconds(key.rotation_period_ms)
    for version in backup.versions:
        bundle.versions.add(
            version=version.number,
            material=version.material,
            format=int(version.format or Format.NATIVE),
            hmac_key=version.hmac_key,
            bound_key_id=version.bound_key_id,
            create_time=timestamp(version.create_ms),
            certificate_chain=version.chain,
        )
    return bundle


def _limit_min_available(min_available: int, min_decrypt: int) -> int:
    """Returns the lowest available version, lowered to `min_decrypt` if that is below it.

    An operator may have recovered trimmed versions, and lowered the minimum for decryption to use them. Backups
    made by 0.3.0 and earlier still name the version up to which the key was trimmed.
    """
    return min(min_available, max(1, min_decrypt))


def _read_version(bundle: pb.KeyBundle, version: pb.BundledVersion) -> ForeignVersion:
    name = f"version {version.version}"
    is_native = version.format == pb.VERSION_FORMAT_NATIVE
    if not version.version:
        raise InvalidField(name, "does not exist: versions are numbered from 1")
    if not is_native and (
        version.format != pb.VERSION_FORMAT_VAULT or bundle.algorithm not in ALGORITHMS_OF_VAULT
    ):
        raise InvalidField(name, "has a format that its algorithm does not have")
    if is_native and not is_key_id(version.bound_key_id):
        raise InvalidField(name, "is native, and lacks the id of the key that it was made for")
    if len(version.hmac_key) > MAX_HMAC_KEY_BYTES:
        raise InvalidField(name, f"has an HMAC key of more than {MAX_HMAC_KEY_BYTES} bytes")
    is_mac = any(bundle.algorithm == pb.KeyAlgorithm.Value(algorithm) for algorithm in MACS)
    return ForeignVersion(
        version.material,
        version.version,
        Format(version.format),
        b"" if is_mac else version.hmac_key,
        version.bound_key_id,
        max(0, min(version.create_time.seconds, 2**40) * 1000 + version.create_time.nanos // 1_000_000),
        version.certificate_chain,
    )
