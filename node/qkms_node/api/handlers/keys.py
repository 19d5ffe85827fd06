"""Translates between the messages of KeyService and the use cases in `service.keys`.

Each handler has the name of its RPC in `key.proto`, which documents it. A handler validates the request's fields,
calls a use case with plain values, and converts the result into a response. It decides nothing about keys or
permissions, because Vault's API and KMIP must get the same decisions through other handlers.

The decorator tells the pipeline what to enforce. `@write("keys.rotate")` declares a mutation, whose response the
pipeline withholds unless the guard has allowed that action. `api.operations` explains the other options.
"""

from collections.abc import AsyncGenerator
from functools import partial
from typing import Any

from qkms.v1 import key_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, key_fields, key_settings, messages, paging
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.limiter import Budget
from qkms_node.api.operations import Handlers, read, write
from qkms_node.api.repeats import Repeats, list_primaries
from qkms_node.api.turns import SMALL_BYTES
from qkms_node.config.sections import LimitsSection
from qkms_node.errors import InvalidField
from qkms_node.keys.grade import Grade
from qkms_node.ledger.commands import EraseKey, Outcome
from qkms_node.ledger.keys.versions import SAME_GRACE
from qkms_node.service.keys.lifecycle import KeyFacts, Keys
from qkms_node.service.keys.watch import Watch
from qkms_node.service.ledger.freshness import LINEARIZABLE

MAX_GRACE_MS = 120 * 24 * 3600 * 1000


class KeyHandlers(Handlers):
    """Creates, reads, changes and watches keys."""

    SERVICE = "KeyService"

    def __init__(
        self, keys: Keys, watch: Watch, headers: Headers, repeats: Repeats, limits: LimitsSection, memory: Budget
    ) -> None:
        self._keys = keys
        self._watch = watch
        self._headers = headers
        self._repeats = repeats
        self._limits = limits
        self._memory = memory

    @write("keys.create")
    async def CreateKey(self, caller: Caller, request: pb.CreateKeyRequest) -> pb.CreateKeyResponse:
        identity = mutation_request(caller.principal, request)
        command = key_settings.new_key(identity, request, self._limits)
        outcome = await self._keys.create(command, with_version=not request.skip_initial_version)
        return pb.CreateKeyResponse(
            header=self._headers.make(), key=convert_key(self._keys, outcome), replayed=outcome.replayed
        )

    @read("keys.get")
    async def GetKey(self, caller: Caller, request: pb.GetKeyRequest) -> pb.GetKeyResponse:
        wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        key_id = fields.key_name("name", request.name)
        record = await self._keys.get(caller.principal, key_id, wanted)
        return pb.GetKeyResponse(
            header=self._headers.make(wanted), key=messages.key(record, self._keys.describe(record))
        )

    @read("keys.list", cost=fields.estimate_page)
    async def ListKeys(self, caller: Caller, request: pb.ListKeysRequest) -> pb.ListKeysResponse:
        wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        size = fields.page_size(request.page_size)
        after = paging.after(request, request.page_token)
        passing = key_fields.key_filter(request.filter)
        records, revision = await self._keys.page(caller.principal, passing, after, size, wanted)
        response = pb.ListKeysResponse(
            header=self._headers.make(wanted),
            keys=[messages.key(r, self._keys.describe(r)) for r in records],
            next_page_token=paging.token(request, records[-1].key_id) if len(records) == size else "",
        )
        response.header.revision = revision
        return response

    @read("keys.get", cost=fields.estimate_page)
    async def ListVersions(self, caller: Caller, request: pb.ListVersionsRequest) -> pb.ListVersionsResponse:
        wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        key_id = fields.key_name("parent", request.parent)
        size = fields.page_size(request.page_size)
        after = paging.number(paging.after(request, request.page_token))
        states = key_fields.version_states(list(request.states))
        records = await self._keys.versions(caller.principal, key_id, states, after, size, wanted)
        algorithm = self._keys.find_algorithm(key_id)
        return pb.ListVersionsResponse(
            header=self._headers.make(wanted),
            versions=[messages.version(key_id, algorithm, *each) for each in records],
            next_page_token=paging.token(request, str(records[-1][0].version)) if len(records) == size else "",
        )

    @write("keys.update")
    async def UpdateKey(self, caller: Caller, request: pb.UpdateKeyRequest) -> pb.UpdateKeyResponse:
        outcome = await self._keys.update(
            mutation_request(caller.principal, request),
            fields.key_name("key.name", request.key.name),
            key_settings.changes(request, self._limits),
            key_fields.revision_of("key.etag", request.key.etag),
        )
        return pb.UpdateKeyResponse(
            header=self._headers.make(), key=convert_key(self._keys, outcome), replayed=outcome.replayed
        )

    @write("keys.disable", urgent=True)
    async def DisableKey(self, caller: Caller, request: pb.DisableKeyRequest) -> pb.DisableKeyResponse:
        outcome = await self._switch(caller, "keys.disable", request)
        return pb.DisableKeyResponse(
            header=self._headers.make(), key=convert_key(self._keys, outcome), replayed=outcome.replayed
        )

    @write("keys.enable")
    async def EnableKey(self, caller: Caller, request: pb.EnableKeyRequest) -> pb.EnableKeyResponse:
        outcome = await self._switch(caller, "keys.enable", request)
        return pb.EnableKeyResponse(
            header=self._headers.make(), key=convert_key(self._keys, outcome), replayed=outcome.replayed
        )

    @write("keys.delete")
    async def DeleteKey(self, caller: Caller, request: pb.DeleteKeyRequest) -> pb.DeleteKeyResponse:
        outcome = await self._keys.delete(
            mutation_request(caller.principal, request),
            fields.key_name("name", request.name),
            key_fields.revision_of("etag", request.etag),
        )
        return pb.DeleteKeyResponse(
            header=self._headers.make(), key=convert_key(self._keys, outcome), replayed=outcome.replayed
        )

    @write("keys.delete")
    async def EraseKey(self, caller: Caller, request: pb.EraseKeyRequest) -> pb.EraseKeyResponse:
        identity = mutation_request(caller.principal, request)
        key_id = fields.key_name("name", request.name)
        command = EraseKey(identity, key_id, self._read_grace(request), request.HasField("grace"))
        outcome = await self._keys.erase(command)
        return pb.EraseKeyResponse(
            header=self._headers.make(), key=convert_key(self._keys, outcome), replayed=outcome.replayed
        )

    @write("keys.restore")
    async def RestoreKey(self, caller: Caller, request: pb.RestoreKeyRequest) -> pb.RestoreKeyResponse:
        outcome = await self._switch(caller, "keys.restore", request)
        return pb.RestoreKeyResponse(
            header=self._headers.make(), key=convert_key(self._keys, outcome), replayed=outcome.replayed
        )

    @write("keys.rotate")
    async def RotateKey(self, caller: Caller, request: pb.RotateKeyRequest) -> pb.RotateKeyResponse:
        key_id = fields.key_name("name", request.name)
        if not request.expected_primary_version:
            raise InvalidField(
                "expected_primary_version",
                "is required; set the current primary version. If the key has none, stage and activate one",
            )
        with self._repeats.recognise(caller.principal, request, "expected_primary_version", list_primaries):
            outcome = await self._keys.rotate(
                mutation_request(caller.principal, request),
                key_id,
                request.expected_primary_version,
                immediately=request.immediately,
            )
        return pb.RotateKeyResponse(
            header=self._headers.make(),
            key=convert_key(self._keys, outcome),
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )

    @write("keys.rotate")
    async def BeginRotation(self, caller: Caller, request: pb.BeginRotationRequest) -> pb.BeginRotationResponse:
        key_id = fields.key_name("name", request.name)
        identity = mutation_request(caller.principal, request)
        outcome = await self._keys.begin_rotation(identity, key_id, request.expected_primary_version)
        return pb.BeginRotationResponse(
            header=self._headers.make(), key=convert_key(self._keys, outcome), replayed=outcome.replayed
        )

    @write("keys.disable", urgent=True)
    async def DisableVersion(self, caller: Caller, request: pb.DisableVersionRequest) -> pb.DisableVersionResponse:
        key_id, outcome = await self._change(caller, "keys.disable", request)
        return pb.DisableVersionResponse(
            header=self._headers.make(),
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )

    @write("keys.enable")
    async def EnableVersion(self, caller: Caller, request: pb.EnableVersionRequest) -> pb.EnableVersionResponse:
        key_id, outcome = await self._change(caller, "keys.enable", request)
        return pb.EnableVersionResponse(
            header=self._headers.make(),
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )

    @write("keys.restore")
    async def RestoreVersion(self, caller: Caller, request: pb.RestoreVersionRequest) -> pb.RestoreVersionResponse:
        key_id, outcome = await self._change(caller, "keys.restore", request)
        return pb.RestoreVersionResponse(
            header=self._headers.make(),
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )

    @write("keys.compromise", urgent=True)
    async def CompromiseVersion(
        self, caller: Caller, request: pb.CompromiseVersionRequest
    ) -> pb.CompromiseVersionResponse:
        key_id, number = fields.version_name("name", request.name)
        identity = mutation_request(caller.principal, request)
        outcome = await self._keys.compromise(identity, key_id, number, key_fields.reason(request.reason))
        return pb.CompromiseVersionResponse(
            header=self._headers.make(),
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )

    @write("keys.destroy")
    async def DestroyVersion(self, caller: Caller, request: pb.DestroyVersionRequest) -> pb.DestroyVersionResponse:
        key_id, number = fields.version_name("name", request.name)
        outcome = await self._keys.destroy(
            mutation_request(caller.principal, request),
            key_id,
            number,
            self._read_grace(request),
            is_grace_chosen=request.HasField("grace"),
        )
        return pb.DestroyVersionResponse(
            header=self._headers.make(),
            grace_confirmed=outcome.changed or outcome.note == SAME_GRACE,
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )

    @read("keys.watch", is_watch=True)
    async def WatchKeys(self, caller: Caller, request: pb.WatchKeysRequest) -> AsyncGenerator[Any]:
        # Serialized responses, which the server passes on as they are.
        key_id = fields.key_name("name", request.name) if request.name else ""
        principal = caller.principal
        has_room = partial(self._memory.is_half_free, principal)  # the other half is for calls
        async for delivery in self._watch.watch(principal, key_id, request.resume_token, has_room):
            body = messages.encode_delivery(self._headers.make(self._watch.consistency), delivery)
            # Until the client has read it, the node keeps the response and grpcio a copy.
            held = 2 * len(body) if len(body) > SMALL_BYTES else 0
            if held:
                self._memory.take(principal, held)
            try:
                yield body
            finally:
                self._memory.add(principal, -held)
            del body

    def _read_grace(self, request: pb.DestroyVersionRequest | pb.EraseKeyRequest) -> int:
        if request.HasField("grace"):
            return fields.milliseconds("grace", request.grace, 0, MAX_GRACE_MS)
        return self._limits.default_destroy_grace_ms

    async def _change(
        self,
        caller: Caller,
        action: str,
        request: pb.DisableVersionRequest | pb.EnableVersionRequest | pb.RestoreVersionRequest,
    ) -> tuple[str, Outcome]:
        key_id, number = fields.version_name("name", request.name)
        identity = mutation_request(caller.principal, request)
        return key_id, await self._keys.change(action, identity, key_id, number)

    async def _switch(
        self,
        caller: Caller,
        action: str,
        request: pb.DisableKeyRequest | pb.EnableKeyRequest | pb.RestoreKeyRequest,
    ) -> Outcome:
        key_id = fields.key_name("name", request.name)
        return await self._keys.switch(action, mutation_request(caller.principal, request), key_id)


def convert_key(keys: Keys, outcome: Outcome) -> pb.Key:
    """Converts the key that a mutation returned.

    A retry must get the same response. So it tells no broken rules, and a primary version only from the outcome.
    """
    key, version = outcome.key, outcome.version
    assert key is not None
    primary = version if version and version.version == key.primary else None
    is_alone = bool(
        primary and primary.grade is not Grade.IMPORTED and key.primary == keys.first_number(key.key_id)
    )
    return messages.key(key, KeyFacts(keys.find_object_version(key), primary, lacks_imports=is_alone))


def convert_version(keys: Keys, key_id: str, outcome: Outcome) -> pb.KeyVersion:
    """Converts the version that a mutation returned, with its provenance."""
    assert outcome.version is not None
    return messages.version(key_id, keys.find_algorithm(key_id), *keys.with_provenance(key_id, outcome.version))
