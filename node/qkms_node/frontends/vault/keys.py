"""`transit/keys` and `transit/export`: creates, shows, configures, rotates and exports keys."""

from collections.abc import AsyncIterator
from textwrap import wrap

from google.protobuf.field_mask_pb2 import FieldMask

from qkms.v1 import crypto_pb2
from qkms.v1 import key_pb2 as pb
from qkms_node.api.call import new_id
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.api.handlers.transit import EXPORTS, IN_PKCS8, ExportRequest
from qkms_node.api.handlers.transit_keys import KeyView, NewKey, TransitRecord, VersionsRequest
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.key_descriptions import describe
from qkms_node.frontends.vault.key_types import DEFAULT_TYPE, NAMES, TYPES, find_algorithm
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import DELETE, LIST, READ, WRITE, Route, VaultRequest

__all__ = ["DEFAULT_TYPE", "ROUTES", "TYPES", "create_key", "key_name", "read_new_key"]

USABLE = (pb.ACTIVE, pb.DEACTIVATED)
ED25519_BYTES = 32
PAGE = 1_000


def key_name(name: str) -> str:
    """The resource name of a key."""
    return f"keys/{name}"


def read_new_key(call: VaultRequest, body: Body) -> NewKey:
    """The key that `body` describes, with the name in the request's path."""
    general = pb.CreateKeyRequest(
        request_id=new_id(),
        key_id=call.key_id,
        algorithm=find_algorithm(fields.text(body, "type") or DEFAULT_TYPE, str(body.get("parameter_set") or "")),
        exportable=fields.flag(body, "exportable"),
        deletion_protection=True,
    )
    if period := fields.duration(body, "auto_rotate_period"):
        general.rotation_period.FromTimedelta(period)
    settings = TransitRecord(
        derived=fields.flag(body, "derived"),
        convergent=fields.flag(body, "convergent_encryption"),
        allow_plaintext_backup=fields.flag(body, "allow_plaintext_backup"),
        key_size=fields.number(body, "key_size"),
    )
    return NewKey(general.key_id, general.request_id, general, settings)


async def create_key(call: VaultRequest, body: Body, *, is_upsert: bool = False) -> KeyView | None:
    """Creates the request's key with the settings in `body`, unless it exists.

    `is_upsert`: for `encrypt`; raises QkmsError KEY_NOT_FOUND if the mount has `disable_upsert`.
    """
    return await call.call(call.api.transit_keys.create, read_new_key(call, body))


async def create(call: VaultRequest) -> Envelope:
    """Creates a key, or shows the one that there is."""
    view = await create_key(call, call.body)
    return Envelope(None if view is None else await describe(call, view))


async def read(call: VaultRequest) -> Envelope:
    """Shows a key and its versions."""
    view = await call.call(call.api.transit_keys.describe, VersionsRequest(call.key_name))
    return Envelope(await describe(call, view))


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
    request = pb.RotateKeyRequest(request_id=new_id(), name=call.key_name)
    return Envelope(await describe(call, await call.call(call.api.transit_keys.rotate, request)))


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
        "type exportable derived auto_rotate_period convergent_encryption allow_plaintext_backup key_size "
        "parameter_set",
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
