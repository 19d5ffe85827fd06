"""The forms of KeyService's methods that Vault's transit API has."""

from dataclasses import dataclass

from msgspec.structs import replace

from qkms.v1 import key_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, key_settings
from qkms_node.api.convert.header import mutation_request
from qkms_node.api.operations import Handlers, read, write
from qkms_node.config.sections import LimitsSection
from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import MACS, SYMMETRIC
from qkms_node.ledger.commands import CreateKey
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.service.keys.transit import KeyView, TransitKeys, VersionView

__all__ = ["KeyView", "TransitRecord", "VersionView"]  # for the frontend

HMAC_KEY_SIZES = range(32, 513)


@dataclass(frozen=True)
class NewKey:
    """A key with the settings that only Vault's API has."""

    key_id: str
    request_id: str
    general: pb.CreateKeyRequest
    transit: TransitRecord


@dataclass(frozen=True)
class VersionsRequest:
    """`after`: the number of the last version that the caller has."""

    name: str
    after: int = 0


class TransitKeyHandlers(Handlers):
    """Creates, shows and changes keys."""

    def __init__(self, keys: TransitKeys, limits: LimitsSection) -> None:
        self._keys = keys
        self._limits = limits

    @write("keys.create", name="KeyService/CreateKey")
    async def create(self, caller: Caller, request: NewKey) -> KeyView | None:
        """Succeeds if the key exists, and changes nothing then."""
        return await self._keys.create(build_creation(caller, request, self._limits))

    @read("keys.get", name="KeyService/GetKey")
    async def describe(self, caller: Caller, request: VersionsRequest) -> KeyView:
        return await self._keys.describe(caller.principal, fields.key_name("name", request.name), request.after)

    @write("keys.rotate", name="KeyService/RotateKey")
    async def rotate(self, caller: Caller, request: pb.RotateKeyRequest) -> KeyView:
        key_id = fields.key_name("name", request.name)
        return await self._keys.rotate(mutation_request(caller.principal, request), key_id)


def build_creation(caller: Caller, request: NewKey, limits: LimitsSection) -> CreateKey:
    """The command for a new key, still without a version. Raises InvalidField."""
    command = key_settings.new_key(mutation_request(caller.principal, request.general), request.general, limits)
    settings, is_symmetric = request.transit, command.algorithm in SYMMETRIC
    if settings.convergent and not settings.derived:
        raise InvalidField("convergent_encryption", "requires derivation to be enabled; set derived=true")
    if settings.derived and not is_symmetric and command.algorithm != "ED25519":
        raise InvalidField("derived", "is supported only for AES, ChaCha20 and Ed25519 keys")
    if settings.convergent and not is_symmetric:
        raise InvalidField("convergent_encryption", "is supported only for AES and ChaCha20 keys")
    if settings.key_size and command.algorithm not in MACS:
        raise InvalidField("key_size", "is valid only for keys of type hmac")
    if settings.key_size and settings.key_size not in HMAC_KEY_SIZES:
        raise InvalidField("key_size", f"must be {HMAC_KEY_SIZES[0]} to {HMAC_KEY_SIZES[-1]} bytes")
    if settings.derived and is_symmetric:
        command = replace(command, required_context=("context",))  # so that every listener demands one
    return replace(command, transit=settings)
