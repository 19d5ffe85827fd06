"""`keys`: creates, shows, lists, configures and rotates keys."""

from collections.abc import AsyncIterator
from dataclasses import replace

from google.protobuf.field_mask_pb2 import FieldMask

from qkms.v1 import key_pb2 as pb
from qkms_node.api.call import new_id
from qkms_node.api.handlers.mounts import PAGE, KeyRecord, KeysRequest
from qkms_node.api.handlers.transit_keys import Configuration, KeyView, NewKey, TransitRecord
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.key_descriptions import describe, describe_changed, fetch_view
from qkms_node.frontends.vault.key_types import DEFAULT_TYPE, TYPES, find_algorithm
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import LIST, NAME, READ, WRITE, Route, VaultRequest

_MANAGED = dict.fromkeys(
    ("managed_key_id", "managed_key_name", "external_key_ref"),
    "is not supported: the cluster holds every key itself",
)
_FIXED_SIZES = {pb.AES_128_GCM: 16, pb.AES_256_GCM: 32, pb.CHACHA20_POLY1305: 32}
_PERMANENT = ("exportable", "allow_plaintext_backup")
_PERIOD = {"auto_rotate_period": "may be under an hour, down to `limits.min_rotation_period_ms`"}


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
    key_size = fields.number(body, "key_size")
    settings = TransitRecord(
        derived=fields.flag(body, "derived"),
        convergent=fields.flag(body, "convergent_encryption"),
        allow_plaintext_backup=fields.flag(body, "allow_plaintext_backup"),
        key_size=0 if key_size == _FIXED_SIZES.get(general.algorithm) else key_size,
    )
    return NewKey(general.key_id, general.request_id, general, settings)


async def create_key(call: VaultRequest, body: Body, *, is_upsert: bool = False) -> tuple[KeyView | None, bool]:
    """Creates the request's key with the settings in `body`, unless it exists. Returns it, and whether it did.

    `is_upsert`: for `encrypt`; raises QkmsError KEY_NOT_FOUND if the mount has `disable_upsert`.
    """
    return await call.call(call.api.transit_keys.create, replace(read_new_key(call, body), is_upsert=is_upsert))


async def create(call: VaultRequest) -> Envelope:
    """Creates a key, or shows the one that there is."""
    view, has_existed = await create_key(call, call.body)
    warnings = [f"key {fields.text(call.body, 'name')} already existed"] if has_existed else None
    return Envelope(None if view is None else await describe_changed(call, view), warnings=warnings)


async def read(call: VaultRequest) -> Envelope:
    """Shows a key and its versions."""
    context = fields.read_bytes(call.body, "context")
    return Envelope(await describe(call, await fetch_view(call), context))


async def list_names(call: VaultRequest) -> Envelope:
    """Lists the mount's keys that the caller may see; the status is 404 if there are none."""
    names = []
    limit = fields.integer(call.body, "limit")
    async for name, _ in iterate_keys(call, fields.text(call.body, "after")):
        names.append(name)
        if len(names) == limit:
            break
    return Envelope({"keys": names}) if names else Envelope(status=404)


async def iterate_keys(
    call: VaultRequest, after: str = "", *, deleted: bool = False
) -> AsyncIterator[tuple[str, KeyRecord]]:
    """Yields the keys of the request's mount with their names."""
    while True:
        page = await call.call(call.api.mounts.list_keys, KeysRequest(call.mount_name, after, deleted))
        for key in page:
            after = key.key_id.rpartition(":")[2]
            yield after, key
        if len(page) < PAGE:
            return


async def rotate(call: VaultRequest) -> Envelope:
    """Adds a version and makes it the latest."""
    request = pb.RotateKeyRequest(request_id=new_id(), name=call.key_name)
    return Envelope(await describe_changed(call, await call.call(call.api.transit_keys.rotate, request)))


async def configure(call: VaultRequest) -> Envelope:
    """Changes the settings that a request names."""
    body = {field: value for field, value in call.body.items() if value is not None}
    key = pb.Key(name=call.key_name)
    paths = []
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
    if "min_decryption_version" in body and not key.min_decrypt_version:
        call.warnings.append("since Vault 0.3, transit key numbering starts at 1; forcing minimum to 1")
    general = pb.UpdateKeyRequest(request_id=new_id(), key=key, update_mask=FieldMask(paths=paths))
    flags = {name: fields.flag(body, name) for name in _PERMANENT}
    if paths or any(flags.values()):
        request = Configuration(key.name, general.request_id, general, **flags)
        data = await describe_changed(call, await call.call(call.api.transit_keys.configure, request))
    else:
        data = await describe(call, await fetch_view(call))
    kept = [name for name in _PERMANENT if name in body and data[name] and not flags[name]]
    return Envelope(data, warnings=[f"{name} stays on: it cannot be turned off" for name in kept])


ROUTES = (
    Route(
        LIST, "transit/keys", list_names, "after limit", notes=dict.fromkeys(("after", "limit"), "as in OpenBao")
    ),
    Route(
        WRITE,
        f"transit/keys/{NAME}",
        create,
        "type parameter_set key_size derived convergent_encryption exportable allow_plaintext_backup "
        "auto_rotate_period context",
        _MANAGED | dict.fromkeys(("hybrid_key_type_ec", "hybrid_key_type_pqc"), "is not supported: use two keys"),
        {
            "type": ", ".join(f"`{name}`" for name in TYPES),
            "parameter_set": "`44`, `65` (default), `87`; `slh-dsa-sha2-128f` (default), `slh-dsa-sha2-192f`",
            "key_size": "for `hmac`, 32 by default. Unlike in Vault, AES and ChaCha20 accept their own size",
            "context": "without effect, as in Vault",
            **_PERIOD,
        },
    ),
    Route(READ, f"transit/keys/{NAME}", read, "context"),
    Route(WRITE, f"transit/keys/{NAME}/rotate", rotate, refused=_MANAGED),
    Route(
        WRITE,
        f"transit/keys/{NAME}/config",
        configure,
        "min_decryption_version min_encryption_version deletion_allowed auto_rotate_period "
        "exportable allow_plaintext_backup",
        notes=_PERIOD
        | dict.fromkeys(
            _PERMANENT,
            "turning it on needs `keys.export` and a key with Vault's defaults; as in Vault, it then stays on",
        ),
    ),
)
