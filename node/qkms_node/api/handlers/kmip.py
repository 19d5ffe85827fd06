"""The forms of methods that only KMIP has: objects with unique names, material in clear, and plain AES-GCM."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from qkms.crypto.wrapping import Method, wrap
from qkms.v1 import key_pb2 as pb
from qkms_node.api.call import new_id
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.convert.header import mutation_request
from qkms_node.api.handlers.import_export import ImportExportHandlers
from qkms_node.api.handlers.keys import KeyHandlers
from qkms_node.api.operations import Handlers, Operation, read, write
from qkms_node.kmip_labels import read_name
from qkms_node.ledger.commands import DeactivateVersion
from qkms_node.service.crypto.exportable import ExportableKeys
from qkms_node.service.keys.lifecycle import Keys
from qkms_node.service.keys.object_names import ObjectNames


@dataclass(slots=True, repr=False)
class Data:
    """The input or output of AES-GCM. `name`: of the key."""

    name: str
    data: bytes
    aad: bytes = b""
    nonce: bytes = b""
    tag: bytes = b""


@dataclass(slots=True, repr=False)
class Material:
    """Key material in clear, with the `name` and `public_key` of the import parameters for it."""

    name: str
    public_key: bytes
    material: bytes
    request_id: str


class KmipHandlers(Handlers):
    """Mutations that name an object choose their own request id, and write it into the request for the audit."""

    def __init__(
        self,
        handlers: KeyHandlers,
        imports: ImportExportHandlers,
        keys: Keys,
        names: ObjectNames,
        exportable: ExportableKeys,
    ) -> None:
        self._handlers = handlers
        self._imports = imports
        self._keys = keys
        self._names = names
        self._exportable = exportable

    def name_version(self, uid: str) -> str:
        """An object is the first version of a key."""
        return f"keys/{uid}/versions/{self._keys.first_number(uid)}"

    @write("keys.create", name="KeyService/CreateKey")
    async def create(self, caller: Caller, request: pb.CreateKeyRequest) -> None:
        """Creates an object. One without a version only checks its name, and gets its labels by `label`."""
        if request.skip_initial_version:
            await self._names.require_free(caller.principal, request.key_id, read_name(request.labels))
            unlabelled = pb.CreateKeyRequest()
            unlabelled.CopyFrom(request)
            unlabelled.ClearField("labels")
            unlabelled.request_id = request.request_id = new_id()
            await self._handlers.CreateKey.handler(caller, unlabelled)
        else:
            await self._claim(caller, request.key_id, request.labels, self._handlers.CreateKey, request)

    @write("keys.update", name="KeyService/UpdateKey")
    async def label(self, caller: Caller, request: pb.UpdateKeyRequest) -> None:
        """Gives a registered object its labels, and with them its name."""
        uid = fields.key_name("key.name", request.key.name)
        await self._claim(caller, uid, request.key.labels, self._handlers.UpdateKey, request)

    @write("keys.import", name="KeyService/ImportVersion")
    async def import_material(self, caller: Caller, request: Material) -> None:
        wrapped = wrap(Method.MLKEM768_AES_KWP, request.public_key, request.material, request.name)
        message = pb.ImportVersionRequest(
            request_id=request.request_id, name=request.name, wrapped_material=wrapped
        )
        await self._imports.ImportVersion.handler(caller, message)

    @write("keys.disable", name="KeyService/DeactivateVersion", urgent=True)
    async def deactivate(self, caller: Caller, request: pb.DisableVersionRequest) -> None:
        """Ends the use of a version for new data, permanently."""
        key_id, number = fields.version_name("name", request.name)
        await self._keys.deactivate(DeactivateVersion(mutation_request(caller.principal, request), key_id, number))

    @read("crypto.encrypt", name="CryptoService/Encrypt")
    def encrypt(self, caller: Caller, request: Data) -> Data:
        key_id = fields.key_name("name", request.name)
        ciphertext, nonce, tag = self._exportable.encrypt(
            caller.principal, key_id, self._keys.first_number(key_id), request.data, request.aad, request.nonce
        )
        return Data(request.name, ciphertext, request.aad, nonce, tag)

    @read("crypto.decrypt", name="CryptoService/Decrypt")
    def decrypt(self, caller: Caller, request: Data) -> bytes:
        key_id = fields.key_name("name", request.name)
        return self._exportable.decrypt(
            caller.principal,
            key_id,
            self._keys.first_number(key_id),
            request.data,
            request.aad,
            request.nonce,
            request.tag,
        )

    async def _claim(
        self, caller: Caller, uid: str, labels: Mapping[str, str], operation: Operation[Any, Any], request: Any
    ) -> None:
        async def mutate(request_id: str) -> None:
            request.request_id = request_id
            await operation.handler(caller, request)

        await self._names.claim(caller.principal, uid, labels, mutate)
