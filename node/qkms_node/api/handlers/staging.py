"""The methods of KeyService for staged versions."""

from qkms.v1 import key_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, key_fields
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.handlers.keys import convert_key, convert_version
from qkms_node.api.operations import Handlers, write
from qkms_node.api.repeats import Repeats, list_primaries
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.service.keys.lifecycle import Keys
from qkms_node.service.keys.staging import Staging
from qkms_node.service.kmip.states import State
from qkms_node.service.partners import PartnerStaging


class StagingHandlers(Handlers):
    """Stages, validates, activates and aborts versions."""

    SERVICE = "KeyService"

    def __init__(
        self, staging: Staging, partners: PartnerStaging, keys: Keys, headers: Headers, repeats: Repeats
    ) -> None:
        self._staging = staging
        self._partners = partners
        self._keys = keys
        self._headers = headers
        self._repeats = repeats

    @write("keys.stage")
    async def StageVersion(self, caller: Caller, request: pb.StageVersionRequest) -> pb.StageVersionResponse:
        key_id = fields.key_name("name", request.name)
        outcome = await self._staging.stage(mutation_request(caller.principal, request), key_id)
        return pb.StageVersionResponse(
            header=self._headers.make(),
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )

    @write("keys.import")
    async def StagePartnerVersion(
        self, caller: Caller, request: pb.StagePartnerVersionRequest
    ) -> pb.StagePartnerVersionResponse:
        key_id = fields.key_name("name", request.name)
        partner_id = fields.basic_id("partner_id", request.partner_id, "a partner's id")
        ticket = request.ticket if request.HasField("ticket") else None
        outcome = await self._partners.stage(
            mutation_request(caller.principal, request), key_id, partner_id, ticket
        )
        version = convert_version(self._keys, key_id, outcome)
        return pb.StagePartnerVersionResponse(
            header=self._headers.make(),
            version=version,
            skipped_count=self._partners.count_skipped(key_id, version.version),
            replayed=outcome.replayed,
            already_staged=not outcome.changed,
        )

    @write("keys.validate")
    async def ValidateVersion(
        self, caller: Caller, request: pb.ValidateVersionRequest
    ) -> pb.ValidateVersionResponse:
        key_id, number = fields.version_name("name", request.name)
        outcome = await self._staging.validate(mutation_request(caller.principal, request), key_id, number)
        return pb.ValidateVersionResponse(
            header=self._headers.make(),
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )

    @write("keys.activate")
    async def ActivateVersion(
        self, caller: Caller, request: pb.ActivateVersionRequest
    ) -> pb.ActivateVersionResponse:
        key_id, number = fields.version_name("name", request.name)
        if not request.HasField("expected_primary_version"):
            raise InvalidField("expected_primary_version", "is required; set the current primary version, or 0")
        with self._repeats.recognise(caller.principal, request, "expected_primary_version", list_primaries):
            outcome = await self._staging.activate(
                mutation_request(caller.principal, request),
                key_id,
                number,
                request.expected_primary_version,
                immediately=request.immediately,
            )
        assert outcome.key is not None
        key = convert_key(self._keys, outcome)
        if not outcome.changed and key.kmip.state == State.PRE_ACTIVE.value:
            message = f"keys/{key_id} is a Pre-Active KMIP object, and stays so; activate it over KMIP"
            raise QkmsError("ILLEGAL_TRANSITION", message, state="PRE_ACTIVATION")
        return pb.ActivateVersionResponse(
            header=self._headers.make(),
            key=key,
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
            already_active=not outcome.changed,
        )

    @write("keys.abort")
    async def AbortVersion(self, caller: Caller, request: pb.AbortVersionRequest) -> pb.AbortVersionResponse:
        key_id, number = fields.version_name("name", request.name)
        identity = mutation_request(caller.principal, request)
        outcome = await self._staging.abort(identity, key_id, number, key_fields.reason(request.reason))
        return pb.AbortVersionResponse(
            header=self._headers.make(),
            version=convert_version(self._keys, key_id, outcome),
            replayed=outcome.replayed,
        )
