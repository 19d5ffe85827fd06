"""The forms of methods that only KMIP has: plain AES-GCM."""

from dataclasses import dataclass

from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.operations import Handlers, read
from qkms_node.service.crypto.exportable import ExportableKeys
from qkms_node.service.keys.lifecycle import Keys


@dataclass(slots=True, repr=False)
class Data:
    """The input or output of AES-GCM. `name`: of the key."""

    name: str
    data: bytes
    aad: bytes = b""
    nonce: bytes = b""
    tag: bytes = b""


class KmipHandlers(Handlers):
    """Encrypts and decrypts with an object."""

    def __init__(self, keys: Keys, exportable: ExportableKeys) -> None:
        self._keys = keys
        self._exportable = exportable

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
