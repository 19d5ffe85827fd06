"""The forms of Encrypt, Decrypt, Rewrap and GenerateDataKey in Vault's transit API."""

from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.operations import Handlers, read
from qkms_node.errors import InvalidField
from qkms_node.service.crypto.opaque import Opaque
from qkms_node.service.crypto.transit_encryption import Item as Item
from qkms_node.service.crypto.transit_encryption import Result as Result
from qkms_node.service.crypto.transit_encryption import TransitEncryption

MAX_CONTEXT_BYTES = 32_766
"""A multiple of 3, so that the length in base64 tells."""


class ItemRequest(Opaque):
    """`data`: a plaintext or ciphertext. `size`: of a data key, in bytes."""

    name: str
    item: Item
    data: bytes = b""
    size: int = 0


def _estimate(request: ItemRequest) -> int:
    return len(request.data)


class TransitEncryptionHandlers(Handlers):
    """The audit log shows each operation as its method of CryptoService."""

    def __init__(self, encryption: TransitEncryption) -> None:
        self._encryption = encryption

    def knows_key(self, key_id: str) -> bool:
        """See `Versions.knows_key`."""
        return self._encryption.knows_key(key_id)

    @read("crypto.encrypt", name="CryptoService/Encrypt", cost=_estimate, forms_runs=True)
    def encrypt(self, caller: Caller, request: ItemRequest) -> Result:
        return self._encryption.encrypt_item(caller.principal, _check(request), request.data, request.item)

    @read("crypto.decrypt", name="CryptoService/Decrypt", cost=_estimate, forms_runs=True)
    def decrypt(self, caller: Caller, request: ItemRequest) -> Result:
        return self._encryption.decrypt_item(caller.principal, _check(request), request.data, request.item)

    @read("crypto.rewrap", name="CryptoService/Rewrap", cost=_estimate, forms_runs=True)
    def rewrap(self, caller: Caller, request: ItemRequest) -> Result:
        return self._encryption.rewrap_item(caller.principal, _check(request), request.data, request.item)

    @read("crypto.data_key", name="CryptoService/GenerateDataKey", forms_runs=True)
    def generate_data_key(self, caller: Caller, request: ItemRequest) -> Result:
        return self._encryption.generate_item(caller.principal, _check(request), request.size, request.item)


def _check(request: ItemRequest) -> str:
    """Checks the limits, and returns the key id."""
    item = request.item
    for value in item.context.values():
        if len(value) > MAX_CONTEXT_BYTES // 3 * 4:
            raise InvalidField("context", f"has more than {MAX_CONTEXT_BYTES} bytes; send a hash of it instead")
    if item.aad:
        fields.aad(item.aad)
    return fields.key_name("name", request.name)
