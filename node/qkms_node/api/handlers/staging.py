"""Implements the methods of KeyService for staged versions, import and export."""

from qkms.v1 import key_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, key_fields, messages
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.operations import Handlers, read, write
from qkms_node.errors import InvalidField
from qkms_node.ledger.commands import Outcome
from qkms_node.service.freshness import LINEARIZABLE
from qkms_node.service.keys.import_export import ImportExport
from qkms_node.service.keys.lifecycle import Keys
from qkms_node.service.keys.staging import Staging


class StagingMethods(Handlers):
    """StageVersion, ValidateVersion, ActivateVersion, AbortVersion, import and export."""

    def __init__(self, keys: Keys, staging: Staging, import_export: ImportExport, headers: Headers) -> None:
        self._keys = keys
        self._staging = staging
        self._import_export = import_export
        self._headers = headers

    @write("keys.stage")
    async def StageVersion(self, caller: Caller, request: pb.StageVersionRequest) -> pb.StageVersionResponse:
        key_id = fields.key_name("name", request.name)
        outcome = await self._staging.stage(mutation_request(caller.principal, request), key_id)
        return pb.StageVersionResponse(
            header=self._headers.make(), version=self._version(key_id, outcome), replayed=outcome.replayed
        )

    @write("keys.validate")
    async def ValidateVersion(
        self, caller: Caller, request: pb.ValidateVersionRequest
    ) -> pb.ValidateVersionResponse:
        key_id, number = fields.version_name("name", request.name)
        outcome = await self._staging.validate(mutation_request(caller.principal, request), key_id, number)
        return pb.ValidateVersionResponse(
            header=self._headers.make(), version=self._version(key_id, outcome), replayed=outcome.replayed
        )

    @write("keys.activate")
    async def ActivateVersion(
        self, caller: Caller, request: pb.ActivateVersionRequest
    ) -> pb.ActivateVersionResponse:
        key_id, number = fields.version_name("name", request.name)
        if not request.HasField("expected_primary_version"):
            raise InvalidField("expected_primary_version", "is required; set the current primary version, or 0")
        outcome = await self._staging.activate(
            mutation_request(caller.principal, request), key_id, number, request.expected_primary_version
        )
        assert outcome.key is not None
        return pb.ActivateVersionResponse(
            header=self._headers.make(),
            key=messages.key(outcome.key),
            version=self._version(key_id, outcome),
            replayed=outcome.replayed,
            already_active=not outcome.changed,
        )

    @write("keys.abort")
    async def AbortVersion(self, caller: Caller, request: pb.AbortVersionRequest) -> pb.AbortVersionResponse:
        key_id, number = fields.version_name("name", request.name)
        identity = mutation_request(caller.principal, request)
        outcome = await self._staging.abort(identity, key_id, number, key_fields.reason(request.reason))
        return pb.AbortVersionResponse(
            header=self._headers.make(), version=self._version(key_id, outcome), replayed=outcome.replayed
        )

    @write("keys.import")
    async def GetImportParameters(
        self, caller: Caller, request: pb.GetImportParametersRequest
    ) -> pb.GetImportParametersResponse:
        key_id = fields.key_name("name", request.name)
        method = key_fields.method(request.method)
        outcome = await self._import_export.open_import(
            mutation_request(caller.principal, request), key_id, method
        )
        assert outcome.wrapping is not None
        return pb.GetImportParametersResponse(
            header=self._headers.make(),
            parameters=messages.import_parameters(outcome.wrapping),
            replayed=outcome.replayed,
        )

    @write("keys.import")
    async def ImportVersion(self, caller: Caller, request: pb.ImportVersionRequest) -> pb.ImportVersionResponse:
        key_id, import_id = key_fields.import_name("name", request.name)
        wrapped = key_fields.wrapped(request.wrapped_material)
        identity = mutation_request(caller.principal, request)
        outcome = await self._import_export.import_version(identity, key_id, import_id, wrapped)
        return pb.ImportVersionResponse(
            header=self._headers.make(), version=self._version(key_id, outcome), replayed=outcome.replayed
        )

    @read("keys.export")
    async def ExportVersion(self, caller: Caller, request: pb.ExportVersionRequest) -> pb.ExportVersionResponse:
        wanted = fields.wanted(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        key_id, number = fields.version_name("name", request.name)
        method = key_fields.method(request.method)
        wrapped, version = await self._import_export.export(
            caller.principal, key_id, number, method, request.public_key, wanted
        )
        return pb.ExportVersionResponse(
            header=self._headers.make(wanted),
            wrapped_material=wrapped,
            version=version.version,
            grade=int(version.grade),  # type: ignore[arg-type]
        )

    def _version(self, key_id: str, outcome: Outcome) -> pb.KeyVersion:
        assert outcome.version is not None
        record, ids = self._keys.with_provenance(outcome.version)
        return messages.version(key_id, record, ids)
