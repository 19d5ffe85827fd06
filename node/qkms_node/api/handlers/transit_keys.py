"""The forms of KeyService's methods that Vault's transit API has."""

from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from qkms.v1 import key_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, key_settings
from qkms_node.api.convert.header import mutation_request, single_request
from qkms_node.api.handlers.transit import ExportRequest
from qkms_node.api.operations import Handlers, read, write
from qkms_node.config.sections import LimitsSection
from qkms_node.errors import InvalidField
from qkms_node.keys.algorithms import MACS, SYMMETRIC
from qkms_node.keys.encodings.traditional import convert_to_traditional
from qkms_node.ledger.commands import ConfigureKey, CreateKey, KeyChanges, TrimKey
from qkms_node.ledger.keys.records import TransitRecord
from qkms_node.service.crypto.certificate_requests import CertificateRequests
from qkms_node.service.crypto.exportable import ExportableKeys
from qkms_node.service.keys.deletion import Deletion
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
    is_upsert: bool = False


@dataclass(frozen=True)
class Configuration:
    """Changes of a key. The mask of `general` may be empty; the flags can only be turned on."""

    name: str
    request_id: str
    general: pb.UpdateKeyRequest
    exportable: bool
    allow_plaintext_backup: bool


@dataclass(frozen=True)
class KeyRequest:
    """A key, and a number whose meaning each method states."""

    name: str
    number: int = 0


@dataclass(frozen=True)
class PemRequest:
    """A request with a PEM text for one version of a key. Version 0 stands for the primary version."""

    name: str
    version: int
    pem: str


class TransitKeyHandlers(Handlers):
    """Creates, shows, changes and deletes keys."""

    def __init__(
        self,
        keys: TransitKeys,
        deletion: Deletion,
        requests: CertificateRequests,
        exportable: ExportableKeys,
        limits: LimitsSection,
    ) -> None:
        self._keys = keys
        self._deletion = deletion
        self._requests = requests
        self._exportable = exportable
        self._limits = limits

    @write("keys.create", name="KeyService/CreateKey")
    async def create(self, caller: Caller, request: NewKey) -> tuple[KeyView | None, bool]:
        """Succeeds if the key exists, and changes nothing then. See `TransitKeys.create`."""
        return await self._keys.create(build_creation(caller, request, self._limits), is_upsert=request.is_upsert)

    @read("keys.get", name="KeyService/GetKey")
    async def describe(self, caller: Caller, request: KeyRequest) -> KeyView:
        """Returns the key, with its versions above `request.number`."""
        return await self._keys.describe(caller.principal, fields.key_name("name", request.name), request.number)

    @write("keys.rotate", name="KeyService/RotateKey")
    async def rotate(self, caller: Caller, request: pb.RotateKeyRequest) -> KeyView:
        key_id = fields.key_name("name", request.name)
        return await self._keys.rotate(mutation_request(caller.principal, request), key_id)

    @write("keys.update", name="KeyService/UpdateKey")
    async def configure(self, caller: Caller, request: Configuration) -> KeyView:
        general = request.general
        changes = key_settings.changes(general, self._limits) if general.update_mask.paths else KeyChanges()
        identity = mutation_request(caller.principal, general)
        flags = (request.exportable, request.allow_plaintext_backup)
        return await self._keys.configure(ConfigureKey(identity, _read_id(request), changes, *flags))

    @write("keys.disable", name="KeyService/DisableKey", urgent=True)
    async def disable(self, caller: Caller, request: pb.DisableKeyRequest) -> KeyView:
        return await self._keys.switch(
            "keys.disable", mutation_request(caller.principal, request), _read_id(request)
        )

    @write("keys.enable", name="KeyService/EnableKey")
    async def enable(self, caller: Caller, request: pb.EnableKeyRequest) -> KeyView:
        return await self._keys.switch(
            "keys.enable", mutation_request(caller.principal, request), _read_id(request)
        )

    @write("keys.destroy", name="transit/trim")
    async def trim(self, caller: Caller, request: KeyRequest) -> KeyView:
        """Trims a key, so that `request.number` is the lowest version that it keeps."""
        grace_ms = self._limits.default_destroy_grace_ms
        return await self._keys.trim(
            TrimKey(single_request(caller.principal), _read_id(request), request.number, grace_ms)
        )

    @write("keys.delete", name="transit/delete")
    async def discard(self, caller: Caller, request: KeyRequest) -> None:
        await self._deletion.discard(single_request(caller.principal), _read_id(request))

    @write("keys.restore", name="transit/recover")
    async def recover(self, caller: Caller, request: KeyRequest) -> None:
        """Recovers the key that was deleted at the time `request.number`."""
        await self._deletion.recover(single_request(caller.principal), _read_id(request), request.number)

    @write("keys.destroy", name="transit/purge")
    async def purge(self, caller: Caller, request: KeyRequest) -> None:
        """Erases the key that was deleted at the time `request.number`."""
        await self._deletion.purge(single_request(caller.principal), _read_id(request), request.number)

    @read("keys.export", name="KeyService/ExportVersion")
    def export_traditional(self, caller: Caller, request: ExportRequest) -> bytes:
        """Returns an RSA, ECDSA or Ed25519 key in clear, encoded as Vault does."""
        return convert_to_traditional(
            self._exportable.export(caller.principal, *fields.version_name("name", request.name))
        )

    @read("crypto.sign", name="transit/csr")
    def sign_request(self, caller: Caller, request: PemRequest) -> tuple[str, str]:
        """Returns the request, and the key's algorithm."""
        return self._requests.sign(caller.principal, _read_id(request), request.version, request.pem)

    @write("keys.update", name="transit/set-certificate")
    async def set_chain(self, caller: Caller, request: PemRequest) -> tuple[str, str]:
        """Returns the chain as it is stored, and the key's algorithm."""
        return await self._keys.set_chain(
            single_request(caller.principal), _read_id(request), request.version, request.pem
        )


def _read_id(request: Any) -> str:
    return fields.key_name("name", request.name)


def build_creation(caller: Caller, request: NewKey, limits: LimitsSection) -> CreateKey:
    """The command for a new key, still without a version. Raises InvalidField."""
    command = key_settings.new_key(mutation_request(caller.principal, request.general), request.general, limits)
    settings = request.transit
    is_symmetric = command.algorithm in SYMMETRIC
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
