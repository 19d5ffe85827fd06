"""The methods of KeyService that import a key with all its versions."""

from google.protobuf.message import DecodeError
from msgspec.structs import replace

from qkms.crypto.wrapping import Method, WrappingRejected
from qkms.v1 import key_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import bundles, fields
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.handlers.keys import convert_key
from qkms_node.api.handlers.transit_keys import NewKey, build_creation
from qkms_node.api.operations import Handlers, read, write
from qkms_node.config.sections import LimitsSection
from qkms_node.errors import InvalidField
from qkms_node.ledger.commands import CreateKey, Outcome, Request, WhenPresent
from qkms_node.service.keys.key_imports import KeyImports
from qkms_node.service.keys.lifecycle import Keys
from qkms_node.service.keys.wrapping_keys import KEY_IDS, WrappingKeys

_METHOD = Method.MLKEM768_AES_KWP


class WholeKeyHandlers(Handlers):
    """Imports wrapped bundles."""

    SERVICE = "KeyService"

    def __init__(
        self, imports: KeyImports, keys: Keys, wrapping_keys: WrappingKeys, headers: Headers, limits: LimitsSection
    ) -> None:
        self._imports = imports
        self._keys = keys
        self._wrapping_keys = wrapping_keys
        self._headers = headers
        self._limits = limits

    @read("keys.import")
    async def GetWrappingKey(self, caller: Caller, request: pb.GetWrappingKeyRequest) -> pb.GetWrappingKeyResponse:
        key_id = fields.key_name("name", request.name)
        public_key = await self._wrapping_keys.get_public(caller.principal, key_id, _METHOD)
        return pb.GetWrappingKeyResponse(header=self._headers.make(), public_key=public_key)

    @write("keys.import")
    async def ImportKey(self, caller: Caller, request: pb.ImportKeyRequest) -> pb.ImportKeyResponse:
        key_id = fields.key_id("key_id", request.key_id)
        identity = mutation_request(caller.principal, request)
        outcome = await self._imports.recall(identity, key_id) or await self._import(caller, request, identity)
        return pb.ImportKeyResponse(
            header=self._headers.make(),
            key=convert_key(self._keys, outcome),
            already_imported=not outcome.changed,
            replayed=outcome.replayed,
        )

    async def _import(self, caller: Caller, request: pb.ImportKeyRequest, identity: Request) -> Outcome:
        key_id = request.key_id
        try:
            content = await self._wrapping_keys.unwrap(caller.principal, key_id, _METHOD, request.wrapped_bundle)
            bundle = pb.KeyBundle.FromString(content)
        except WrappingRejected as error:
            raise InvalidField("wrapped_bundle", str(error), code=error.code) from None
        except DecodeError:
            raise InvalidField("wrapped_bundle", "does not hold a KeyBundle", code="MATERIAL_REJECTED") from None
        creation = build_bundled_key(caller, bundle, key_id, request.request_id, self._limits)
        return await self._imports.import_key(
            replace(creation, request=identity),
            bundles.read_versions(bundle),
            when_present=WhenPresent.MERGE,
            min_decrypt=bundle.min_decrypt_version,
            min_encrypt=bundle.min_encrypt_version,
            wrapping_key_id=KEY_IDS[_METHOD],
        )


def build_bundled_key(
    caller: Caller, bundle: pb.KeyBundle, key_id: str, request_id: str, limits: LimitsSection
) -> CreateKey:
    """The command that creates a bundle's key without its versions. Raises InvalidField."""
    general, settings = bundles.read_settings(bundle, key_id, request_id)
    return build_imported_key(caller, NewKey(key_id, request_id, general, settings), limits)


def build_imported_key(caller: Caller, key: NewKey, limits: LimitsSection) -> CreateKey:
    """Like `build_creation`, and checks the settings of imported keys. Raises InvalidField."""
    if key.general.HasField("rotation_period") and key.transit.imported and not key.transit.allow_rotation:
        raise InvalidField("allow_rotation", "must be set to true if auto-rotation is enabled")
    return build_creation(caller, key, limits)
