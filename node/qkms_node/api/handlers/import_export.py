"""The methods of KeyService that import and export wrapped key material."""

from qkms.crypto.clouds import Cloud
from qkms.v1 import key_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, key_fields, messages
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.handlers.keys import convert_version
from qkms_node.api.operations import Handlers, read, write
from qkms_node.errors import InvalidField
from qkms_node.service.keys.import_export import ImportExport, Recipient
from qkms_node.service.keys.lifecycle import Keys
from qkms_node.service.ledger.freshness import LINEARIZABLE

_CLOUDS = {pb.Cloud.Value(f"CLOUD_{cloud.name}"): cloud for cloud in Cloud}


class ImportExportHandlers(Handlers):
    """Imports and exports versions."""

    SERVICE = "KeyService"

    def __init__(self, import_export: ImportExport, keys: Keys, headers: Headers) -> None:
        self._import_export = import_export
        self._keys = keys
        self._headers = headers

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
            header=self._headers.make(),
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )

    @read("keys.export")
    async def ExportVersion(self, caller: Caller, request: pb.ExportVersionRequest) -> pb.ExportVersionResponse:
        wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        key_id, number = fields.version_name("name", request.name)
        wrapped, method, version = await self._import_export.export(
            caller.principal, key_id, number, _read_recipient(request), wanted
        )
        return pb.ExportVersionResponse(
            header=self._headers.make(wanted),
            wrapped_material=wrapped,
            version=version.version,
            grade=messages.show_grade(self._keys.find_algorithm(key_id), version),
            method=int(method or 0),  # type: ignore[arg-type]
            import_name=request.import_name,
        )


def _read_recipient(request: pb.ExportVersionRequest) -> Recipient:
    if not request.cloud:
        if request.preferred_method:
            raise InvalidField("preferred_method", "needs cloud; without it, set method")
        method = key_fields.method(request.method)
        if not request.import_name:
            return Recipient(request.public_key, method)
        key_id, import_id = key_fields.import_name("import_name", request.import_name)
        return Recipient(request.public_key, method, import_name=f"keys/{key_id}/imports/{import_id}")
    if request.import_name:
        raise InvalidField("import_name", "cannot be combined with cloud; omit one")
    if request.cloud not in _CLOUDS:
        raise InvalidField("cloud", f"is unknown; use one of {', '.join(pb.Cloud.keys()[1:])}")
    if request.method:
        raise InvalidField("cloud", "cannot be combined with method; set preferred_method instead")
    preferred = key_fields.method(request.preferred_method) if request.preferred_method else None
    return Recipient(request.public_key, preferred, _CLOUDS[request.cloud])
