"""KMIP's objects: each is a key with one version, and what only KMIP needs is in its labels.

Clients want the key itself, so these keys are exportable. Their material is made in the cluster like any other,
and only callers that may `keys.export` get it.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from google.protobuf.duration_pb2 import Duration
from google.protobuf.field_mask_pb2 import FieldMask

from qkms.v1 import key_pb2 as pb
from qkms_node.api.call import new_id
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.api.handlers.kmip import Material
from qkms_node.api.handlers.transit import ExportRequest
from qkms_node.api.operations import Operation
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.kmip.labels import (
    ClientAttributes,
    decode_labels,
    encode_labels,
    read_number,
    remove_name,
)
from qkms_node.frontends.kmip.names import State
from qkms_node.frontends.kmip.ttlv import Malformed
from qkms_node.kmip_labels import ACTIVATED, DEACTIVATED, PREFIX, REPLACES, select_name

KEY_BYTES = 32
CONCURRENT_READS = 16
ENDED = frozenset({pb.DESTROYED, pb.DESTROY_SCHEDULED, pb.PRE_ACTIVATION})
"""States without a key to get. In PRE_ACTIVATION, a Register was broken off."""
MIN_STALENESS = Duration(nanos=1_000_000)


@dataclass(frozen=True)
class ManagedObject:
    """A key, as KMIP sees it. Times count from the Unix epoch; 0: never."""

    uid: str
    given: ClientAttributes
    state: State
    initial_ms: int
    deactivated_s: int
    compromised_s: int
    changed_s: int


class Objects:
    """Creates, finds and ends objects for one caller at a time. Methods raise QkmsError."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.call = api.pipeline.call
        self._keys, self._kmip, self._export = api.keys, api.kmip, api.transit.export
        self._staging, self._imports = api.staging, api.import_export

    async def create(self, caller: Caller, given: ClientAttributes, replaces: str = "") -> str:
        """Creates a key, which takes over the name of the object that it `replaces`; returns its identifier."""
        uid = f"{PREFIX}{new_id()}"
        labels = encode_labels(given) | ({REPLACES: replaces} if replaces else {})
        request = pb.CreateKeyRequest(key_id=uid, algorithm=pb.AES_256_GCM, exportable=True, labels=labels)
        await self.call(caller, self._kmip.create, request)
        if replaces:
            await self._label(caller, replaces, remove_name)
        return uid

    async def register(self, caller: Caller, material: bytes, given: ClientAttributes) -> str:
        """Imports the caller's key. It gets its labels last, so an interrupted call blocks no name."""
        uid, labels = f"{PREFIX}{new_id()}", encode_labels(given)
        creation = pb.CreateKeyRequest(
            key_id=uid,
            algorithm=pb.AES_256_GCM,
            exportable=True,
            labels=labels,
            skip_initial_version=True,
            max_staleness=MIN_STALENESS,  # lets the first version become active at once
        )
        await self.call(caller, self._kmip.create, creation)
        name, version = f"keys/{uid}", self._kmip.name_version(uid)
        opening = pb.GetImportParametersRequest(request_id=new_id(), name=name, method=pb.MLKEM768_AES_KWP)
        parameters = (await self.call(caller, self._imports.GetImportParameters, opening)).parameters
        importing = Material(parameters.name, parameters.public_key, material, new_id())
        await self.call(caller, self._kmip.import_material, importing)
        await self.call(
            caller, self._staging.ValidateVersion, pb.ValidateVersionRequest(request_id=new_id(), name=version)
        )
        activation = pb.ActivateVersionRequest(request_id=new_id(), name=version, expected_primary_version=0)
        await self.call(caller, self._staging.ActivateVersion, activation)
        mask = FieldMask(paths=["max_staleness", "labels"])
        try:
            await self.call(
                caller,
                self._kmip.label,
                pb.UpdateKeyRequest(key=pb.Key(name=name, labels=labels), update_mask=mask),
            )
        except QkmsError as error:
            if error.code == "KEY_EXISTS":
                with suppress(QkmsError):  # the caller may lack the permission
                    await self.destroy(caller, uid)
            raise
        return uid

    async def find(self, caller: Caller, uid: str) -> ManagedObject:
        """Looks up an object by UID."""
        key = (await self.call(caller, self._keys.GetKey, pb.GetKeyRequest(name=f"keys/{uid}"))).key
        return await self._read_object(caller, key)

    async def list_candidates(
        self, caller: Caller, name: str, keep: Callable[[ManagedObject], bool]
    ) -> list[ManagedObject]:
        """Lists the objects that may have this name, or all if it is empty.

        `keep` sees each object before its state is read, which costs a call.
        """
        request = pb.ListKeysRequest(page_size=1_000, filter=pb.KeyFilter(labels=select_name(name)))
        keys: list[pb.Key] = []
        while True:
            page = await self.call(caller, self._keys.ListKeys, request)
            keys += page.keys
            request.page_token = page.next_page_token
            if not request.page_token:
                break
        # A name moves when the successor is created, even if the ReKey is interrupted after that.
        replaced = {f"keys/{key.labels[REPLACES]}" for key in keys if name and REPLACES in key.labels}
        keys = [key for key in keys if key.name not in replaced and keep(_build_object(key))]
        found = []
        for at in range(0, len(keys), CONCURRENT_READS):
            found += await asyncio.gather(
                *(self._read_object(caller, key) for key in keys[at : at + CONCURRENT_READS])
            )
        return found

    async def material(self, caller: Caller, uid: str) -> bytes:
        """Exports the key material in clear."""
        return await self.call(caller, self._export, ExportRequest(self._kmip.name_version(uid)))

    async def activate(self, caller: Caller, uid: str) -> None:
        """Makes an object active. Raises QkmsError if it was before."""
        if (await self.find(caller, uid)).state is not State.PRE_ACTIVE:
            raise QkmsError("ILLEGAL_TRANSITION", f"{uid} is not in the state Pre-Active")
        await self._mark(caller, uid, ACTIVATED)

    async def revoke(self, caller: Caller, uid: str, *, compromised: bool) -> None:
        """Ends the use of an object for new data."""
        version = self._kmip.name_version(uid)
        if compromised:
            request = pb.CompromiseVersionRequest(request_id=new_id(), name=version, reason="revoked over KMIP")
            await self.call(caller, self._keys.CompromiseVersion, request)
        else:
            await self._end_use(caller, self._kmip.deactivate, version)
            await self._mark(caller, uid, DEACTIVATED)

    async def destroy(self, caller: Caller, uid: str) -> None:
        """Destroys an object after the cluster's grace period. Refuses one that is active."""
        if (await self.find(caller, uid)).state is State.ACTIVE:
            raise QkmsError("ILLEGAL_TRANSITION", f"{uid} is active; revoke it first")
        version = self._kmip.name_version(uid)
        await self._end_use(caller, self._keys.DisableVersion, version)
        await self.call(
            caller, self._keys.DestroyVersion, pb.DestroyVersionRequest(request_id=new_id(), name=version)
        )

    async def _end_use(
        self, caller: Caller, operation: Operation[pb.DisableVersionRequest, Any], version: str
    ) -> None:
        try:
            await self.call(caller, operation, pb.DisableVersionRequest(request_id=new_id(), name=version))
        except QkmsError as error:
            if error.code != "ILLEGAL_TRANSITION":  # a compromised version is out of use already
                raise

    async def _mark(self, caller: Caller, uid: str, label: str) -> None:
        await self._label(caller, uid, lambda labels: labels | {label: str(int(time.time()))})

    async def _label(self, caller: Caller, uid: str, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
        """Changes labels, unless somebody else changes the key at the same time."""
        key = (await self.call(caller, self._keys.GetKey, pb.GetKeyRequest(name=f"keys/{uid}"))).key
        changed = pb.Key(name=key.name, etag=key.etag, labels=change(dict(key.labels)))
        request = pb.UpdateKeyRequest(request_id=new_id(), key=changed, update_mask=FieldMask(paths=["labels"]))
        await self.call(caller, self._keys.UpdateKey, request)

    async def _read_object(self, caller: Caller, key: pb.Key) -> ManagedObject:
        request = pb.ListVersionsRequest(parent=key.name, page_size=1)
        versions = (await self.call(caller, self._keys.ListVersions, request)).versions
        return _build_object(key, versions[0] if versions else None)


def _build_object(key: pb.Key, version: pb.KeyVersion | None = None) -> ManagedObject:
    try:
        given, deactivated = decode_labels(key.labels), read_number(key.labels, DEACTIVATED)
    except Malformed as error:
        raise InvalidField(key.name, f"has damaged labels ({error}); ask an operator to repair them") from None
    compromised = version.compromise_time.seconds if version else 0
    return ManagedObject(
        key.name.removeprefix("keys/"),
        given,
        _state(version.state if version else pb.PRE_ACTIVATION, given.activated_s, deactivated),
        key.create_time.ToMilliseconds(),
        deactivated,
        compromised,
        max(key.create_time.seconds, given.activated_s, deactivated, compromised),
    )


def _state(version: pb.VersionState.ValueType, activated: int, deactivated: int) -> State:
    if version in ENDED:
        return State.DESTROYED
    if version == pb.COMPROMISED:
        return State.COMPROMISED
    if deactivated or version == pb.DEACTIVATED:
        return State.DEACTIVATED
    return State.ACTIVE if 0 < activated <= time.time() else State.PRE_ACTIVE
