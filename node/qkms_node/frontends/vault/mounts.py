"""`sys/mounts`, and the settings that a mount has for all its keys: `config/keys` and `cache-config`.

Most settings of a mount have no effect on a transit engine, which issues no leases and reads no headers. They are
stored only to be shown again.
"""

import json
import uuid
from collections.abc import Sequence
from itertools import accumulate
from typing import Any

from qkms.key_ids import DEFAULT_MOUNT, is_mount
from qkms_node.api.handlers.mounts import MountRecord, MountRequest
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.fields import Body
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import DELETE, READ, WRITE, Route, VaultRequest, is_set

SYSTEM_TTL_S = 768 * 3600
MIN_CACHE_SIZE = 10
MAX_DEPTH = 64

_TTLS = ("default_lease_ttl", "max_lease_ttl")
_LISTS = ("passthrough_request_headers", "allowed_response_headers", "delegated_auth_accessors")
_FLAGS = ("force_no_cache", "trim_request_trailing_slashes")
_CONFIG = (*_TTLS, *_LISTS, *_FLAGS, "listing_visibility")
_AUDITED = "is not supported: the audit log never has the values of fields"
_BUILT_IN = "is not supported: there are no plugins"
_REFUSED = {
    "audit_non_hmac_request_keys": _AUDITED,
    "audit_non_hmac_response_keys": _AUDITED,
    "allowed_managed_keys": "is not supported: there are no managed keys",
    "identity_token_key": _BUILT_IN,
    "plugin_version": _BUILT_IN,
    "token_type": "applies only to auth methods",
    "user_lockout_config": "applies only to auth methods",
}
_NO_EFFECT = "stored and shown; without effect on a transit engine"

CONFIG = Declaration(
    "`config` of POST sys/mounts/{path+}",
    (*_CONFIG, "description", "options"),
    _REFUSED | {"plugin_name": _BUILT_IN},
    dict.fromkeys(_CONFIG, _NO_EFFECT),
)


async def find(call: VaultRequest, paths: Sequence[str]) -> str:
    """The mount among `paths` that a request means; empty if none of them exists."""
    if not paths:
        return ""
    return call.api.mounts.choose(paths) or await call.call(call.api.mounts.find, paths)


async def list_mounts(call: VaultRequest) -> Envelope:
    """Lists the mounts that the caller may see."""
    return Envelope(await _describe_all(call), is_flat=True)


async def list_for_interface(call: VaultRequest) -> Envelope:
    """The same in the form of Vault's web interface."""
    return Envelope({"auth": {}, "secret": await _describe_all(call)})


async def probe(call: VaultRequest) -> Envelope:
    """Tells the mount and the engine that a path belongs to."""
    path = fields.text(call.body, "path")
    prefixes = accumulate(path.split("/")[:MAX_DEPTH], lambda above, part: f"{above}/{part}")
    if not (mount := await find(call, list(filter(is_mount, prefixes)))):
        problem = f'preflight capability check: no mount has the path "{path[:80]}/"'
        raise QkmsError("PERMISSION_DENIED", f"{problem}; this server has only transit mounts, and no KV engine")
    return Envelope(_describe(MountRecord(mount, "", 0)) | {"path": f"{mount}/"})


async def read(call: VaultRequest) -> Envelope:
    """Shows one mount."""
    return Envelope(_describe(await call.call(call.api.mounts.get, MountRequest(_name(call)))), is_flat=True)


async def enable(call: VaultRequest) -> Envelope:
    """Enables a transit engine."""
    body = call.body
    kind = fields.text(call.body, "type")
    if kind != "transit":
        raise InvalidField("type", f"is {kind[:40]!r}, but this server has only the transit engine")
    config = {} if body.get("config") is None else body["config"]
    if not isinstance(config, dict):
        raise InvalidField("config", "must be an object")
    CONFIG.check(config, lambda name: is_set(config[name]))
    settings = _read_settings(
        {**config, **{name: body[name] for name in ("description", "options") if name in body}}
    )
    settings |= {name: fields.flag(body, name) for name in ("local", "seal_wrap")}
    shown = {name: value for name, value in _encode(settings).items() if value}
    await call.call(call.api.mounts.enable, MountRequest(_name(call), shown))
    return Envelope()


async def disable(call: VaultRequest) -> Envelope:
    """Deletes a mount with its keys."""
    if await call.call(call.api.mounts.disable, MountRequest(_name(call))):
        kept = f"{DEFAULT_MOUNT}/ always exists. Only unprotected keys that you created here were deleted"
        return Envelope(warnings=[kept])
    return Envelope()


async def read_tuning(call: VaultRequest) -> Envelope:
    """Shows the settings of a mount, with the TTLs that apply."""
    data = _describe(await call.call(call.api.mounts.get, MountRequest(_name(call))))
    ttls = {name: data["config"][name] or SYSTEM_TTL_S for name in _TTLS}
    options = {"options": data["options"]} if data["options"] else {}
    return Envelope(data["config"] | ttls | options | {"description": data["description"]}, is_flat=True)


async def tune(call: VaultRequest) -> Envelope:
    """Changes the settings that a request names."""
    await call.call(call.api.mounts.tune, MountRequest(_name(call), _encode(_read_settings(call.body))))
    return Envelope()


async def read_key_config(call: VaultRequest) -> Envelope:
    """Shows whether encrypting creates keys."""
    record = await call.call(call.api.mounts.get, MountRequest(call.mount_name))
    return Envelope({"disable_upsert": record.disable_upsert})


async def configure_keys(call: VaultRequest) -> Envelope:
    """Sets whether encrypting creates keys."""
    is_disabled = fields.flag(call.body, "disable_upsert")
    await call.call(call.api.mounts.tune, MountRequest(call.mount_name, disable_upsert=is_disabled))
    return Envelope({"disable_upsert": is_disabled})


async def read_cache_config(call: VaultRequest) -> Envelope:
    """Shows the cache size that was set."""
    record = await call.call(call.api.mounts.get, MountRequest(call.mount_name))
    return Envelope({"size": int(record.shown.get("cache_size", 0))})


async def configure_cache(call: VaultRequest) -> Envelope:
    """Stores a cache size."""
    size = fields.number(call.body, "size")
    if 0 < size < MIN_CACHE_SIZE:
        raise InvalidField("size", f"must be 0 or at least {MIN_CACHE_SIZE}")
    await call.call(call.api.mounts.tune, MountRequest(call.mount_name, _encode({"cache_size": size})))
    return Envelope({"size": size})


async def reload(call: VaultRequest) -> Envelope:
    """Terraform asks for this after it sets the cache size. All settings apply at once, so it does nothing."""
    if bool(call.body.get("mounts")) == bool(fields.text(call.body, "plugin")):
        raise InvalidField("plugin", "or mounts is required, but not both")
    return Envelope({"reload_id": str(uuid.uuid4())})


async def refuse_remount(call: VaultRequest) -> Envelope:
    """A key's material and ciphertexts are bound to its id, which has the path of its mount."""
    raise InvalidField("to", "a mount cannot be moved; back up its keys and restore them in the other mount")


def _name(call: VaultRequest) -> str:
    return f"mounts/{fields.text(call.body, 'path')}"


def _read_settings(body: Body) -> dict[str, Any]:
    settings: dict[str, Any] = {}
    for name in (name for name, value in body.items() if value is not None):
        if name in _TTLS and body[name] != "":
            ttl = None if body[name] == "system" else fields.duration(body, name)
            settings[name] = int(ttl.total_seconds()) if ttl else 0
        elif name in _FLAGS:
            settings[name] = fields.flag(body, name)
        elif name in ("description", "listing_visibility"):
            settings[name] = fields.text(body, name)
        elif name in _LISTS:
            values = body[name].split(",") if isinstance(body[name], str) else body[name]
            if not isinstance(values, list) or not all(isinstance(value, str) for value in values):
                raise InvalidField(name, "must be a list of texts")
            settings[name] = list(filter(None, values))
        elif name == "options":
            if not isinstance(body[name], dict) or not all(isinstance(v, str) for v in body[name].values()):
                raise InvalidField(name, "must be an object whose values are texts")
            settings[name] = body[name]
    if settings.get("listing_visibility", "") not in ("", "hidden", "unauth"):
        raise InvalidField("listing_visibility", "must be hidden or unauth")
    return settings


def _encode(settings: Body) -> dict[str, str]:
    """Encodes settings in the form of `MountRecord.shown`. A default value becomes an empty text."""
    return {name: json.dumps(value, sort_keys=True) if value else "" for name, value in settings.items()}


async def _describe_all(call: VaultRequest) -> dict[str, Any]:
    return {f"{each.path}/": _describe(each) for each in await call.call(call.api.mounts.list_mounts, None)}


def _describe(record: MountRecord) -> dict[str, Any]:
    shown = {name: json.loads(value) for name, value in record.shown.items()}
    identifier = uuid.uuid5(uuid.NAMESPACE_URL, f"mounts/{record.path}")
    return {
        "type": "transit",
        "accessor": f"transit_{identifier.hex[:8]}",
        "uuid": str(identifier),
        "description": shown.get("description", ""),
        "config": {"default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": False}
        | {name: shown[name] for name in _CONFIG if name in shown},
        "options": shown.get("options", {}),
        "local": shown.get("local", False),
        "seal_wrap": shown.get("seal_wrap", False),
        "external_entropy_access": False,
        "deprecation_status": "supported",
        "plugin_version": "",
        "running_plugin_version": "",
        "running_sha256": "",
    }


ROUTES = (
    Route(READ, "sys/mounts", list_mounts),
    Route(READ, "sys/mounts/{path+}/tune", read_tuning),
    Route(
        WRITE,
        "sys/mounts/{path+}/tune",
        tune,
        f"description options {' '.join(_CONFIG)}",
        _REFUSED | {"plugin_name": _BUILT_IN},
        dict.fromkeys((*_CONFIG, "options"), _NO_EFFECT),
    ),
    Route(READ, "sys/mounts/{path+}", read),
    Route(
        WRITE,
        "sys/mounts/{path+}",
        enable,
        "type description config options local seal_wrap",
        {
            "external_entropy_access": "is not supported: nodes use the random generator of their system",
            "plugin_name": _BUILT_IN,
            "plugin_version": _BUILT_IN,
        },
        {
            "type": "only `transit`",
            "options": _NO_EFFECT,
            "local": "stored and shown; every node has every mount",
            "seal_wrap": "stored and shown; every key is wrapped under the root",
        },
    ),
    Route(DELETE, "sys/mounts/{path+}", disable),
    Route(
        WRITE,
        "sys/remount",
        refuse_remount,
        refused=dict.fromkeys(
            ("from", "to"),
            "is not supported: keys are bound to their mount; back them up and restore them in the other one",
        ),
    ),
    Route(
        WRITE,
        "sys/plugins/reload/backend",
        reload,
        "mounts plugin scope",
        notes=dict.fromkeys(("mounts", "plugin", "scope"), "there is nothing to reload: settings apply at once"),
    ),
    Route(READ, "sys/internal/ui/mounts", list_for_interface),
    Route(READ, "sys/internal/ui/mounts/{path+}", probe),
    Route(READ, "transit/config/keys", read_key_config),
    Route(WRITE, "transit/config/keys", configure_keys, "disable_upsert"),
    Route(READ, "transit/cache-config", read_cache_config),
    Route(
        WRITE,
        "transit/cache-config",
        configure_cache,
        "size",
        notes={"size": "stored and shown; each node caches 1,024 key versions"},
    ),
)
