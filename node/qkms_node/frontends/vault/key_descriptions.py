"""Describes a key with the fields that Vault has for it."""

from collections.abc import AsyncIterator
from datetime import UTC, datetime
from textwrap import wrap
from typing import Any

from qkms.v1 import crypto_pb2
from qkms_node.api.handlers.transit import Message
from qkms_node.api.handlers.transit_keys import KeyRequest, KeyView, VersionView
from qkms_node.errors import QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.key_types import name_parameter_set, name_type
from qkms_node.frontends.vault.routes import VaultRequest

ED25519_BYTES = 32
_CURVES = {"ecdsa-p256": "P-256", "ecdsa-p384": "P-384", "ecdsa-p521": "P-521"}


async def fetch_view(call: VaultRequest, after: int = 0) -> KeyView:
    """The request's key, with its versions above `after`."""
    return await call.call(call.api.transit_keys.describe, KeyRequest(call.key_name, after))


async def describe(call: VaultRequest, view: KeyView, context: bytes = b"") -> dict[str, Any]:
    """The settings of a key, and its versions if the caller may read them. `context` derives public keys."""
    data = _describe_settings(view)
    if view.versions is not None:
        versions = iterate_versions(call, view)
        if view.supports("get public key"):
            data["keys"] = {
                str(each.number): await _describe_pair(call, view, each, context) async for each in versions
            }
        else:
            data["keys"] = {str(each.number): each.create_ms // 1000 async for each in versions}
    return data


async def describe_changed(call: VaultRequest, view: KeyView) -> dict[str, Any]:
    """Like `describe`, after a change that has taken effect, and so must not look refused."""
    try:
        return await describe(call, view)
    except QkmsError as error:
        call.warnings.append(f"the request took effect, but the key's versions cannot be shown: {error.message}")
        return _describe_settings(view)


async def iterate_versions(call: VaultRequest, view: KeyView) -> AsyncIterator[VersionView]:
    """Yields the versions of a view, and those of the following pages."""
    while True:
        for version in view.versions or ():
            yield version
        if not view.after:
            return
        view = await fetch_view(call, view.after)


async def fetch_public_key(call: VaultRequest, number: int) -> bytes:
    """The SubjectPublicKeyInfo of a version, in DER."""
    request = crypto_pb2.GetPublicKeyRequest(name=call.key_name, version=number)
    return (await call.call(call.api.crypto.GetPublicKey, request)).public_key


def encode_public_key(algorithm: str, der: bytes) -> str:
    """PEM; of Ed25519, the 32 bytes alone in base64."""
    return fields.encode_base64(der[-ED25519_BYTES:]) if algorithm == "ED25519" else encode_pem("PUBLIC KEY", der)


def encode_pem(label: str, der: bytes) -> str:
    """One PEM block, with a final newline."""
    lines = wrap(fields.encode_base64(der), 64)
    return "\n".join((f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""))


def encode_time(time_ms: int) -> str:
    """RFC 3339, in UTC."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat().replace("+00:00", "Z")


def _describe_settings(view: KeyView) -> dict[str, Any]:
    key = view.key
    settings = view.settings
    data: dict[str, Any] = {
        "name": key.key_id.rpartition(":")[2],
        "type": name_type(key.algorithm),
        "latest_version": key.primary,
        "min_available_version": settings.min_available,
        "min_decryption_version": max(1, key.min_decrypt),
        "min_encryption_version": key.min_encrypt,
        "exportable": key.exportable,
        "deletion_allowed": not key.deletion_protection,
        "derived": settings.derived,
        "allow_plaintext_backup": settings.allow_plaintext_backup,
        "imported_key": settings.imported,
        "auto_rotate_period": key.rotation_period_ms // 1000,
        "supports_encryption": view.supports("encrypt"),
        "supports_decryption": view.supports("decrypt"),
        "supports_derivation": view.supports("derive") or (key.algorithm == "ED25519" and bool(key.transit)),
        "supports_signing": view.supports("sign"),
    }
    if key.disabled:
        data["soft_deleted"] = True
    if settings.imported:
        data["imported_key_allow_rotation"] = settings.allow_rotation
    if settings.key_size:
        data["key_size"] = settings.key_size
    if parameter_set := name_parameter_set(key.algorithm):
        data["parameter_set"] = parameter_set
    if settings.derived:
        data |= {"kdf": "hkdf_sha256", "convergent_encryption": settings.convergent}
    if settings.convergent:
        data["convergent_encryption_version"] = -1  # in Vault: each version has its own
    return data


async def _describe_pair(
    call: VaultRequest, view: KeyView, version: VersionView, context: bytes
) -> dict[str, str]:
    key = view.key
    kind = name_type(view.key.algorithm)
    public_key = ""
    if view.may_read_public_keys and not key.disabled:
        if not view.settings.derived:
            public_key = encode_public_key(key.algorithm, await fetch_public_key(call, version.number))
        elif context:
            request = Message(call.key_name, version.number, derivation=context)
            public_key = fields.encode_base64(await call.call(call.api.transit.derive_public_key, request))
    return {
        "certificate_chain": version.chain,
        "creation_time": encode_time(version.create_ms),
        "hybrid_public_key": "",
        "name": _CURVES.get(kind, kind),
        "public_key": public_key,
    }
