"""Moves keys in and out: `backup`, `restore`, `wrapping_key`, `import`, `import_version` and `byok-export`."""

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from qkms.key_ids import join_key_id
from qkms.v1 import key_pb2 as pb
from qkms_node.api.convert.key_fields import MAX_WRAPPED_BYTES
from qkms_node.api.handlers.transit_keys import NewKey
from qkms_node.api.handlers.transit_transfer import (
    HASH_NAMES,
    ImportRequest,
    RestoreRequest,
    Wrapped,
    WrappedExportRequest,
)
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.key_types import DEFAULT_TYPE, name_type
from qkms_node.frontends.vault.keys import read_new_key
from qkms_node.frontends.vault.responses import Envelope, ServerError
from qkms_node.frontends.vault.routes import NAME, READ, WRITE, Route, VaultRequest

_PUBLIC_ONLY = "this key has only a public key, and serves only as a destination of byok-export"


async def back_up(call: VaultRequest) -> Envelope:
    """Returns a key with all its versions in clear."""
    with _as_server_error(NOT_EXPORTABLE="", KEY_NOT_FOUND=""):
        backup, warnings = await call.call(call.api.transit_transfer.back_up, pb.GetKeyRequest(name=call.key_name))
    return Envelope({"backup": backup}, warnings=warnings)


async def restore(call: VaultRequest) -> Envelope:
    """Creates the key of a backup, under its own name or another."""
    backup = fields.text(call.body, "backup")
    name = fields.text(call.body, "name")
    if not backup:
        raise InvalidField("backup", "must be supplied")
    request = RestoreRequest(call.mount, name, backup, fields.flag(call.body, "force"))
    with _as_server_error(KEY_EXISTS="the key already exists, or did; restore under another name, or with force"):
        warnings = await call.call(call.api.transit_transfer.restore, request)
    return Envelope(warnings=warnings)


async def read_wrapping_key(call: VaultRequest) -> Envelope:
    """Returns the RSA-4096 key to wrap imports with."""
    return Envelope({"public_key": await call.call(call.api.transit_transfer.get_wrapping_key, None)})


async def import_key(call: VaultRequest) -> Envelope:
    """Creates a key from wrapped material, or from an RSA public key."""
    body = call.body
    kind = fields.text(body, "type").lower() or DEFAULT_TYPE
    plain = read_new_key(call, {**body, "type": kind})
    settings = replace(plain.transit, imported=True, allow_rotation=fields.flag(body, "allow_rotation"))
    key = NewKey(plain.key_id, plain.request_id, plain.general, settings)
    material: Wrapped | str
    if not fields.text(body, "public_key"):
        material = _read_wrapped(call)
    elif fields.text(body, "ciphertext"):
        raise InvalidField("public_key", "cannot be combined with ciphertext; send one of them")
    elif settings.allow_rotation:
        raise InvalidField("allow_rotation", f"cannot be combined with public_key: {_PUBLIC_ONLY}")
    else:
        material = fields.text(body, "public_key")
    with _as_server_error(KEY_EXISTS="the import path cannot be used with an existing key; use import_version"):
        await call.call(call.api.transit_transfer.import_key, ImportRequest(key, material))
    return Envelope(warnings=[_PUBLIC_ONLY] if isinstance(material, str) else None)


async def import_version(call: VaultRequest) -> Envelope:
    """Adds wrapped material to an imported key, as its latest version."""
    with _as_server_error(KEY_NOT_FOUND="no key found with this name; to import a new key, use the import path"):
        await call.call(call.api.transit_transfer.import_version, _read_wrapped(call))
    return Envelope()


async def export_wrapped(call: VaultRequest) -> Envelope:
    """Returns versions of a key, wrapped as `import` takes them."""
    source = fields.text(call.body, "source")
    version = fields.text(call.body, "version")
    number = 0 if version == "latest" else None
    if version not in ("", "latest") and not (
        number := fields.number({"version": version.removeprefix("v")}, "version")
    ):
        raise InvalidField("version", "names no version; they are numbered from 1")
    request = WrappedExportRequest(
        _name_key(call, "source"), number, _name_key(call, "destination"), _read_hash(call, "hash")
    )
    with _as_server_error(KEY_NOT_FOUND=""):
        algorithm, wrapped = await call.call(call.api.transit_transfer.export_wrapped, request)
    keys = {str(number): fields.encode_base64(material) for number, material in wrapped.items()}
    return Envelope({"name": source, "type": name_type(algorithm), "keys": keys})


@contextmanager
def _as_server_error(**messages: str) -> Iterator[None]:
    """Vault answers these error codes with status 500, and clients expect it. An empty text keeps the message."""
    try:
        yield
    except QkmsError as error:
        if error.code not in messages:
            raise
        raise ServerError(error.code, messages[error.code] or error.message) from None


def _name_key(call: VaultRequest, field: str) -> str:
    name = fields.text(call.body, field)
    if ":" in name:
        raise InvalidField(field, "has a colon; the name of a key has letters, digits and . _ -")
    return f"keys/{join_key_id(call.mount, name)}"


def _read_wrapped(call: VaultRequest) -> Wrapped:
    ciphertext = fields.read_bytes(call.body, "ciphertext")
    if not 0 < len(ciphertext) <= MAX_WRAPPED_BYTES:
        raise InvalidField("ciphertext", f"must be the wrapped key, of up to {MAX_WRAPPED_BYTES} bytes")
    return Wrapped(call.key_id, ciphertext, _read_hash(call, "hash_function"))


def _read_hash(call: VaultRequest, field: str) -> str:
    name = fields.text(call.body, field, "SHA256").upper()
    if name not in HASH_NAMES:
        raise InvalidField(field, f"is an unknown hash function; use one of {', '.join(HASH_NAMES)}")
    return name


_NO_PUBLIC_VERSIONS = "is not supported: a version always has its private key"

ROUTES = (
    Route(READ, f"transit/backup/{NAME}", back_up),
    Route(
        WRITE,
        f"transit/restore[/{NAME}]",
        restore,
        "backup force",
        refused={"name": "has no effect in the body; send the request to restore/NAME"},
        notes={
            "force": "deletes the existing key, so it needs `keys.delete` and `keys.destroy`, "
            "and `keys.update` unless the key has `deletion_allowed`"
        },
    ),
    Route(READ, "transit/wrapping_key", read_wrapping_key),
    Route(
        WRITE,
        f"transit/keys/{NAME}/import",
        import_key,
        "type ciphertext hash_function public_key allow_rotation derived context exportable "
        "allow_plaintext_backup auto_rotate_period",
        refused={"convergent_encryption": "cannot be used with imported keys"},
        notes={
            "public_key": "only RSA, and only as a destination of `byok-export`; the response warns of that",
            "derived": "refused for types that cannot derive keys, which Vault accepts on import",
            "context": "has no effect, as in Vault",
        },
    ),
    Route(
        WRITE,
        f"transit/keys/{NAME}/import_version",
        import_version,
        "ciphertext hash_function",
        refused={"public_key": _NO_PUBLIC_VERSIONS, "version": _NO_PUBLIC_VERSIONS},
    ),
    Route(
        READ,
        "transit/byok-export/{destination}/{source}[/{version}]",
        export_wrapped,
        "hash",
        refused={"version": "has no effect in the query; add it to the path"},
    ),
)
