"""`transit/keys` and `transit/export`: creates, shows, configures, rotates and exports keys."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from datetime import UTC
from textwrap import wrap
from typing import Any

from google.protobuf.field_mask_pb2 import FieldMask

from qkms.v1 import crypto_pb2
from qkms.v1 import key_pb2 as pb
from qkms_node.api.call import new_id
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.api.handlers.transit import EXPORTS, IN_PKCS8, ExportRequest
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import DELETE, LIST, READ, WRITE, Route, VaultRequest

DEFAULT_TYPE = "aes256-gcm96"
TYPES: Mapping[str, Any] = {
    DEFAULT_TYPE: pb.AES_256_GCM,
    "hmac": pb.HMAC_SHA256,
    "ed25519": pb.ED25519,
    "ecdsa-p256": pb.ECDSA_P256_SHA256,
    "ecdsa-p384": pb.ECDSA_P384_SHA384,
    "rsa-3072": pb.RSA_3072_PSS_SHA256,
    "rsa-4096": pb.RSA_4096_PSS_SHA256,
    "ml-dsa": pb.ML_DSA_65,
}
_MORE_NAMES: dict[Any, str] = {
    pb.HMAC_SHA512: "hmac",
    pb.RSA_3072_OAEP_SHA256: "rsa-3072",
    pb.RSA_4096_OAEP_SHA256: "rsa-4096",
    pb.ML_DSA_44: "ml-dsa",
    pb.ML_DSA_87: "ml-dsa",
}
NAMES = {algorithm: name for name, algorithm in TYPES.items()} | _MORE_NAMES
SYMMETRIC = frozenset({pb.AES_256_GCM, pb.HMAC_SHA256, pb.HMAC_SHA512})
ENCRYPTING = frozenset({pb.AES_256_GCM, pb.RSA_3072_OAEP_SHA256, pb.RSA_4096_OAEP_SHA256})
USABLE = (pb.ACTIVE, pb.DEACTIVATED)
ED25519_BYTES = 32
PAGE = 1_000
ATTEMPTS = 5


def key_name(name: str) -> str:
    """The resource name of a key."""
    return f"keys/{name}"


async def create(call: VaultRequest) -> Envelope:
    """Creates a key, or shows the one that there is."""
    api, caller, body = call.api, call.caller, call.body
    name = call.key_id
    kind = fields.text(body, "type") or DEFAULT_TYPE
    if kind not in TYPES:
        raise InvalidField("type", f"is {kind[:40]!r}; the types are {', '.join(TYPES)}")
    for refused in ("convergent_encryption", "allow_plaintext_backup"):
        if fields.flag(body, refused):
            raise InvalidField(refused, "is not supported")
    request = pb.CreateKeyRequest(
        request_id=new_id(),
        key_id=name,
        algorithm=TYPES[kind],
        exportable=fields.flag(body, "exportable"),
        # In Vault, a derived key requires a context for every use.
        required_context=["context"] if fields.flag(body, "derived") else [],
        deletion_protection=True,
    )
    period = fields.duration(body, "auto_rotate_period")
    if period:
        request.rotation_period.FromTimedelta(period)
    try:
        await api.pipeline.call(caller, api.keys.CreateKey, request)
    except QkmsError as error:
        if error.code != "KEY_EXISTS":
            raise
    return await read(call)


async def read(call: VaultRequest) -> Envelope:
    """Shows a key and its versions."""
    api, caller = call.api, call.caller
    name = call.key_id
    key = await _get(api, caller, name)
    versions: dict[str, Any] = {}
    async for version in _versions(api, caller, key):
        begun = version.create_time.ToDatetime(UTC)
        if key.algorithm in SYMMETRIC:
            versions[str(version.version)] = int(begun.timestamp())
        else:
            public = await _public(api, caller, name, version.version)
            versions[str(version.version)] = {
                "creation_time": begun.isoformat(),
                "name": NAMES.get(key.algorithm, "other"),
                "public_key": public,
            }
    return Envelope(_describe(key, versions))


async def list_names(call: VaultRequest) -> Envelope:
    """Lists the keys that the caller may see; the status is 404 if there are none."""
    api, caller = call.api, call.caller
    request, found = pb.ListKeysRequest(page_size=PAGE), []
    while True:
        page = await api.pipeline.call(caller, api.keys.ListKeys, request)
        found += [key.name.removeprefix("keys/") for key in page.keys]
        request.page_token = page.next_page_token
        if not request.page_token:
            return Envelope({"keys": found}, 200 if found else 404)


async def rotate(call: VaultRequest) -> Envelope:
    """Adds a version and makes it the latest."""
    api, caller = call.api, call.caller
    name = call.key_id
    for _ in range(ATTEMPTS):
        key = await _get(api, caller, name)
        request = pb.RotateKeyRequest(
            request_id=new_id(), name=key_name(name), expected_primary_version=key.primary_version
        )
        try:
            await api.pipeline.call(caller, api.keys.RotateKey, request)
        except QkmsError as error:
            if error.code != "VERSION_CONFLICT":
                raise
            await asyncio.sleep(0)
        else:
            return await read(call)
    raise QkmsError("VERSION_CONFLICT", f"{name} was rotated by others at every attempt; nothing was changed")


async def configure(call: VaultRequest) -> Envelope:
    """Changes the settings that a request names."""
    api, caller, body = call.api, call.caller, call.body
    name = call.key_id
    body = {field: value for field, value in body.items() if value is not None}
    key, paths = pb.Key(name=key_name(name)), []
    for theirs, ours in (
        ("min_decryption_version", "min_decrypt_version"),
        ("min_encryption_version", "min_encrypt_version"),
    ):
        if theirs in body:
            setattr(key, ours, fields.number(body, theirs))
            paths.append(ours)
    if "deletion_allowed" in body:
        key.deletion_protection = not fields.flag(body, "deletion_allowed")
        paths.append("deletion_protection")
    if "auto_rotate_period" in body:
        period = fields.duration(body, "auto_rotate_period")
        if period:
            key.rotation_period.FromTimedelta(period)
        paths.append("rotation_period")
    for fixed in ("exportable", "allow_plaintext_backup"):
        if fields.flag(body, fixed):
            raise InvalidField(fixed, "cannot be changed after the key was created")
    if paths:
        request = pb.UpdateKeyRequest(request_id=new_id(), key=key, update_mask=FieldMask(paths=paths))
        await api.pipeline.call(caller, api.keys.UpdateKey, request)
    return await read(call)


async def export(call: VaultRequest) -> Envelope:
    """Returns the material of an exportable key in clear, or public keys."""
    api, caller, body = call.api, call.caller, call.body
    kind = fields.text(body, "kind")
    name = call.key_id
    version = fields.text(body, "version")
    if kind not in EXPORTS:
        raise InvalidField("type", f"must be one of {', '.join(EXPORTS)}")
    key = await _get(api, caller, name)
    algorithm = pb.KeyAlgorithm.Name(key.algorithm)
    if algorithm not in EXPORTS[kind]:
        offered = " or ".join(other for other, supported in EXPORTS.items() if algorithm in supported)
        raise InvalidField("type", f"does not fit: {name} ({algorithm}) has no {kind}; export its {offered}")
    if version in ("", "latest"):
        numbers = (
            [key.primary_version] if version else [found.version async for found in _versions(api, caller, key)]
        )
    else:
        numbers = [fields.number({"version": version.removeprefix("v")}, "version")]
    if 0 in numbers:
        raise InvalidField("version", f"names no version of {name}; they are numbered from 1")
    keys = {str(number): await _export_version(api, caller, kind, name, algorithm, number) for number in numbers}
    return Envelope({"name": name, "type": NAMES.get(key.algorithm, "other"), "keys": keys})


async def _get(api: Api, caller: Caller, name: str) -> pb.Key:
    response = await api.pipeline.call(caller, api.keys.GetKey, pb.GetKeyRequest(name=key_name(name)))
    key: pb.Key = response.key
    return key


async def _versions(api: Api, caller: Caller, key: pb.Key) -> AsyncIterator[pb.KeyVersion]:
    """The versions that decrypt or verify. The others have no public key or material to show."""
    request = pb.ListVersionsRequest(parent=key.name, page_size=PAGE, states=USABLE)
    while True:
        page = await api.pipeline.call(caller, api.keys.ListVersions, request)
        for version in page.versions:
            if version.version >= key.min_decrypt_version:
                yield version
        request.page_token = page.next_page_token
        if not request.page_token:
            return


async def _public(api: Api, caller: Caller, name: str, number: int) -> str:
    request = crypto_pb2.GetPublicKeyRequest(name=key_name(name), version=number)
    response = await api.pipeline.call(caller, api.crypto.GetPublicKey, request)
    if response.algorithm == pb.ED25519:  # Vault shows the 32 bytes alone
        return fields.encode_base64(response.public_key[-ED25519_BYTES:])
    return _pem("PUBLIC KEY", response.public_key)


async def _export_version(api: Api, caller: Caller, kind: str, name: str, algorithm: str, number: int) -> str:
    if kind == "public-key":
        return await _public(api, caller, name, number)
    request = ExportRequest(f"{key_name(name)}/versions/{number}", hmac_key=kind == "hmac-key")
    material = await api.pipeline.call(caller, api.transit.export, request)
    return _pem("PRIVATE KEY", material) if algorithm in IN_PKCS8 else fields.encode_base64(material)


async def refuse_deletion(call: VaultRequest) -> Envelope:
    """Keys are not deleted here."""
    name = call.key_id
    raise QkmsError(
        "DELETION_PROTECTED",
        f"keys/{name} cannot be deleted here: destroy its versions with `qkms keys destroy`, which can be undone",
    )


def _describe(key: pb.Key, versions: dict[str, Any]) -> dict[str, Any]:
    encrypts, symmetric = key.algorithm in ENCRYPTING, key.algorithm in SYMMETRIC
    return {
        "name": key.name.removeprefix("keys/"),
        "type": NAMES.get(key.algorithm, "other"),
        "keys": versions,
        "latest_version": key.primary_version,
        "min_available_version": 0,
        "min_decryption_version": max(1, key.min_decrypt_version),
        "min_encryption_version": key.min_encrypt_version,
        "exportable": key.exportable,
        "deletion_allowed": not key.deletion_protection,
        "derived": "context" in key.required_context,
        "allow_plaintext_backup": False,
        "imported_key": False,
        "auto_rotate_period": int(key.rotation_period.seconds),
        "supports_encryption": encrypts,
        "supports_decryption": encrypts,
        "supports_derivation": key.algorithm == pb.AES_256_GCM,
        "supports_signing": not encrypts and not symmetric,
    }


def _pem(label: str, der: bytes) -> str:
    return "\n".join(
        (f"-----BEGIN {label}-----", *wrap(fields.encode_base64(der), 64), f"-----END {label}-----", "")
    )


ROUTES = (
    Route(LIST, "MOUNT/keys", list_names),
    Route(
        WRITE,
        "MOUNT/keys/{name}",
        create,
        "type exportable derived auto_rotate_period convergent_encryption allow_plaintext_backup",
    ),
    Route(READ, "MOUNT/keys/{name}", read),
    Route(WRITE, "MOUNT/keys/{name}/rotate", rotate),
    Route(
        WRITE,
        "MOUNT/keys/{name}/config",
        configure,
        "min_decryption_version min_encryption_version deletion_allowed auto_rotate_period "
        "exportable allow_plaintext_backup",
    ),
    Route(DELETE, "MOUNT/keys/{name}", refuse_deletion),
    Route(READ, "MOUNT/export/{kind}/{name}[/{version}]", export),
)
