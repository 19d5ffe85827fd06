"""KMIP's objects: each is a key with one version, and what only KMIP needs is in its labels.

Clients want the key itself, so these keys are exportable. Their material is made in the cluster like any other,
and only callers that may `keys.export` get it.
"""

import asyncio
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from google.protobuf.duration_pb2 import Duration
from google.protobuf.field_mask_pb2 import FieldMask

from qkms.v1 import key_pb2 as pb
from qkms.wrapping import Method, WrappingPrivateKey, wrap
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.kmip.labels import (
    ACTIVATED,
    DEACTIVATED,
    PREFIX,
    REPLACES,
    ClientAttributes,
    decode_labels,
    encode_labels,
    read_number,
    remove_name,
    select_name,
)
from qkms_node.frontends.kmip.names import State
from qkms_node.frontends.kmip.ttlv import Malformed
from qkms_node.frontends.kmip.unique_names import ENDED, UniqueNames
from qkms_node.rpc.local_calls import LocalCalls

KEY_BYTES = 32
CONCURRENT_READS = 16
AT_ONCE = Duration(nanos=1_000_000)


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

    def __init__(self, calls: LocalCalls, names: UniqueNames) -> None:
        self._calls = calls
        self._names = names

    async def create(self, principal: str, given: ClientAttributes, replaces: str = "") -> str:
        """Creates a key, which takes over the name of the object that it `replaces`; returns its identifier."""
        uid = f"{PREFIX}{uuid.uuid4()}"
        labels = encode_labels(given) | ({REPLACES: replaces} if replaces else {})
        request = pb.CreateKeyRequest(key_id=uid, algorithm=pb.AES_256_GCM, exportable=True, labels=labels)
        await self._names.claim(principal, uid, request)
        if replaces:
            await self._label(principal, replaces, remove_name)
        return uid

    async def register(self, principal: str, material: bytes, given: ClientAttributes) -> str:
        """Takes in a key that the caller made. It gets its labels last, so an interrupted call blocks no name."""
        uid, labels = f"{PREFIX}{uuid.uuid4()}", encode_labels(given)
        if given.name:
            await self._names.require_free(principal, uid, given.name)
        creation = pb.CreateKeyRequest(
            key_id=uid,
            algorithm=pb.AES_256_GCM,
            exportable=True,
            skip_initial_version=True,
            max_staleness=AT_ONCE,  # lets the first version become active at once
        )
        await self._calls.change(principal, "KeyService/CreateKey", creation)
        name = f"keys/{uid}"
        opening = pb.GetImportParametersRequest(name=name, method=pb.MLKEM768_AES_KWP)
        parameters = (await self._calls.change(principal, "KeyService/GetImportParameters", opening)).parameters
        wrapped = wrap(Method.MLKEM768_AES_KWP, parameters.public_key, material, parameters.name)
        importing = pb.ImportVersionRequest(name=parameters.name, wrapped_material=wrapped)
        await self._calls.change(principal, "KeyService/ImportVersion", importing)
        version = f"{name}/versions/1"
        await self._calls.change(principal, "KeyService/ValidateVersion", pb.ValidateVersionRequest(name=version))
        await self._calls.change(
            principal,
            "KeyService/ActivateVersion",
            pb.ActivateVersionRequest(name=version, expected_primary_version=0),
        )
        mask = FieldMask(paths=["max_staleness", "labels"])
        try:
            await self._names.claim(
                principal, uid, pb.UpdateKeyRequest(key=pb.Key(name=name, labels=labels), update_mask=mask)
            )
        except QkmsError as error:
            if error.code == "KEY_EXISTS":
                with suppress(QkmsError):  # the caller may lack the permission
                    await self.destroy(principal, uid)
            raise
        return uid

    async def find(self, principal: str, uid: str) -> ManagedObject:
        """One object."""
        key = (await self._calls.call(principal, "KeyService/GetKey", pb.GetKeyRequest(name=f"keys/{uid}"))).key
        return await self._seen(principal, key)

    async def list_candidates(
        self, principal: str, name: str, keep: Callable[[ManagedObject], bool]
    ) -> list[ManagedObject]:
        """Lists the objects that may have this name, or all if it is empty.

        `keep` sees each object before its state is read, which costs a call.
        """
        request = pb.ListKeysRequest(page_size=1_000, filter=pb.KeyFilter(labels=select_name(name)))
        keys: list[pb.Key] = []
        while True:
            page = await self._calls.call(principal, "KeyService/ListKeys", request)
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
                *(self._seen(principal, key) for key in keys[at : at + CONCURRENT_READS])
            )
        return found

    async def material(self, principal: str, uid: str) -> bytes:
        """The key itself."""
        private = WrappingPrivateKey.generate(Method.MLKEM768_AES_KWP)
        request = pb.ExportVersionRequest(
            name=f"keys/{uid}/versions/1", method=pb.MLKEM768_AES_KWP, public_key=private.public
        )
        response = await self._calls.call(principal, "KeyService/ExportVersion", request)
        return private.unwrap(response.wrapped_material, request.name)

    async def activate(self, principal: str, uid: str) -> None:
        """Makes an object active. Raises QkmsError if it was before."""
        if (await self.find(principal, uid)).state is not State.PRE_ACTIVE:
            raise QkmsError("ILLEGAL_TRANSITION", f"{uid} is not in the state Pre-Active")
        await self._mark(principal, uid, ACTIVATED)

    async def revoke(self, principal: str, uid: str, *, compromised: bool) -> None:
        """Ends the use of an object for new data."""
        if compromised:
            request = pb.CompromiseVersionRequest(name=f"keys/{uid}/versions/1", reason="revoked over KMIP")
            await self._calls.change(principal, "KeyService/CompromiseVersion", request)
        else:
            await self._mark(principal, uid, DEACTIVATED)

    async def destroy(self, principal: str, uid: str) -> None:
        """Destroys an object after the cluster's grace period. Refuses one that is active."""
        if (await self.find(principal, uid)).state is State.ACTIVE:
            raise QkmsError("ILLEGAL_TRANSITION", f"{uid} is active; revoke it first")
        version = f"keys/{uid}/versions/1"
        try:
            await self._calls.change(
                principal, "KeyService/DisableVersion", pb.DisableVersionRequest(name=version)
            )
        except QkmsError as error:
            if error.code != "ILLEGAL_TRANSITION":  # a compromised version needs no disabling
                raise
        await self._calls.change(principal, "KeyService/DestroyVersion", pb.DestroyVersionRequest(name=version))

    async def _mark(self, principal: str, uid: str, label: str) -> None:
        await self._label(principal, uid, lambda labels: labels | {label: str(int(time.time()))})

    async def _label(self, principal: str, uid: str, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
        """Changes labels, unless somebody else changes the key at the same time."""
        key = (await self._calls.call(principal, "KeyService/GetKey", pb.GetKeyRequest(name=f"keys/{uid}"))).key
        changed = pb.Key(name=key.name, etag=key.etag, labels=change(dict(key.labels)))
        request = pb.UpdateKeyRequest(key=changed, update_mask=FieldMask(paths=["labels"]))
        await self._calls.change(principal, "KeyService/UpdateKey", request)

    async def _seen(self, principal: str, key: pb.Key) -> ManagedObject:
        request = pb.ListVersionsRequest(parent=key.name, page_size=1)
        versions = (await self._calls.call(principal, "KeyService/ListVersions", request)).versions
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
    if deactivated:
        return State.DEACTIVATED
    return State.ACTIVE if 0 < activated <= time.time() else State.PRE_ACTIVE
