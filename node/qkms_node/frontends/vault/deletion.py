"""Deletes keys and trims their versions. `deleted-keys`, which Vault does not have, undoes a deletion."""

import re

from qkms.v1 import key_pb2 as pb
from qkms_node.api.call import new_id
from qkms_node.api.handlers.transit_keys import KeyRequest
from qkms_node.errors import InvalidField
from qkms_node.frontends.vault import fields
from qkms_node.frontends.vault.key_descriptions import describe_changed, encode_time
from qkms_node.frontends.vault.key_types import name_type
from qkms_node.frontends.vault.keys import iterate_keys
from qkms_node.frontends.vault.responses import Envelope
from qkms_node.frontends.vault.routes import DELETE, LIST, NAME, WRITE, Route, VaultRequest


async def delete(call: VaultRequest) -> Envelope:
    """Deletes a key that has `deletion_allowed`."""
    await call.call(call.api.transit_keys.discard, KeyRequest(call.key_name))
    return Envelope()


async def trim(call: VaultRequest) -> Envelope:
    """Destroys the oldest versions."""
    if call.body.get("min_available_version") is None:
        raise InvalidField("min_available_version", "is missing")
    request = KeyRequest(call.key_name, fields.number(call.body, "min_available_version"))
    return Envelope(await describe_changed(call, await call.call(call.api.transit_keys.trim, request)))


async def soft_delete(call: VaultRequest) -> Envelope:
    """OpenBao's name for disabling a key."""
    request = pb.DisableKeyRequest(request_id=new_id(), name=call.key_name)
    return Envelope(await describe_changed(call, await call.call(call.api.transit_keys.disable, request)))


async def undo_soft_delete(call: VaultRequest) -> Envelope:
    """OpenBao's name for enabling a key."""
    request = pb.EnableKeyRequest(request_id=new_id(), name=call.key_name)
    data = await describe_changed(call, await call.call(call.api.transit_keys.enable, request))
    return Envelope(data | {"soft_deleted": False})


async def list_deleted(call: VaultRequest) -> Envelope:
    """Lists the keys that can be recovered, as `NAME~TIME`."""
    found = {
        name: {
            "type": name_type(key.algorithm),
            "latest_version": key.primary,
            "deletion_time": encode_time(key.delete_ms),
            "erasure_time": encode_time(key.purge_ms or 0),
        }
        async for name, key in iterate_keys(call, deleted=True)
    }
    return Envelope({"keys": list(found), "key_info": found}) if found else Envelope(status=404)


async def recover(call: VaultRequest) -> Envelope:
    """Gives a deleted key its name back."""
    await call.call(call.api.transit_keys.recover, _read_deleted(call))
    return Envelope()


async def purge(call: VaultRequest) -> Envelope:
    """Erases a deleted key before its time."""
    await call.call(call.api.transit_keys.purge, _read_deleted(call))
    return Envelope()


def _read_deleted(call: VaultRequest) -> KeyRequest:
    found = re.fullmatch(r"(.+)~([1-9][0-9]{0,15})", call.key_name)
    if found is None:
        raise InvalidField("name", f"must be NAME~TIME, as `vault list {call.mount}/deleted-keys` shows it")
    return KeyRequest(found[1], int(found[2]))


ROUTES = (
    Route(DELETE, f"transit/keys/{NAME}", delete),
    Route(
        WRITE,
        f"transit/keys/{NAME}/trim",
        trim,
        "min_available_version",
        notes={"min_available_version": "the versions are erased after the cluster's grace period"},
    ),
    Route(DELETE, f"transit/keys/{NAME}/soft-delete", soft_delete),
    Route(WRITE, f"transit/keys/{NAME}/soft-delete-restore", undo_soft_delete),
    Route(LIST, "transit/deleted-keys", list_deleted),
    Route(WRITE, f"transit/deleted-keys/{NAME}/recover", recover),
    Route(DELETE, f"transit/deleted-keys/{NAME}", purge),
)
