"""The forms of Encrypt, Decrypt, Rewrap and GenerateDataKey in Vault's transit API."""

from collections.abc import Hashable, Iterator, Sequence

from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields
from qkms_node.api.operations import Handlers, read, read_each
from qkms_node.errors import InvalidField
from qkms_node.service.crypto.encryption import refuse_size
from qkms_node.service.crypto.opaque import Opaque
from qkms_node.service.crypto.transit_encryption import MAX_PLAINTEXT_BYTES, TransitEncryption
from qkms_node.service.crypto.transit_encryption import Item as Item
from qkms_node.service.crypto.transit_encryption import Result as Result

MAX_CONTEXT_BYTES = 32_766
"""A multiple of 3, so that the limit can be checked exactly on the length of the base64 text."""


class ItemRequest(Opaque):
    """One item of a request. `data` is a plaintext or ciphertext, and `size` the bytes of a data key."""

    name: str
    item: Item
    data: bytes = b""
    size: int = 0


def _estimate(request: ItemRequest) -> int:
    return len(request.data)


def _kind(request: ItemRequest) -> Hashable:
    item = request.item
    return request.name, not item.context, not item.aad, item.source, item.target, item.oaep


class TransitEncryptionHandlers(Handlers):
    """The audit log shows each operation as its method of CryptoService."""

    def __init__(self, encryption: TransitEncryption) -> None:
        self._encryption = encryption

    def knows_key(self, key_id: str) -> bool:
        """See `Versions.knows_key`."""
        return self._encryption.knows_key(key_id)

    async def should_create(self, caller: Caller, request: ItemRequest) -> bool:
        """See `TransitEncryption.should_create`. Raises InvalidField for a request that is sure to fail."""
        _, item = _read_plaintext(request)
        return await self._encryption.should_create(caller.principal, _read_id(request), item)

    @read_each("crypto.encrypt", name="CryptoService/Encrypt", cost=_estimate, kind=_kind)
    def encrypt(self, caller: Caller, requests: Sequence[ItemRequest]) -> Iterator[Result]:
        messages = map(_read_plaintext, requests)
        return self._encryption.encrypt_items(caller.principal, _read_id(requests[0]), messages)

    @read_each("crypto.decrypt", name="CryptoService/Decrypt", cost=_estimate, kind=_kind)
    def decrypt(self, caller: Caller, requests: Sequence[ItemRequest]) -> Iterator[Result]:
        messages = map(_read_message, requests)
        return self._encryption.decrypt_items(caller.principal, _read_id(requests[0]), messages)

    @read_each("crypto.rewrap", name="CryptoService/Rewrap", cost=_estimate, kind=_kind)
    def rewrap(self, caller: Caller, requests: Sequence[ItemRequest]) -> Iterator[Result]:
        messages = map(_read_message, requests)
        return self._encryption.rewrap_items(caller.principal, _read_id(requests[0]), messages)

    @read("crypto.data_key", name="CryptoService/GenerateDataKey")
    def generate_data_key(self, caller: Caller, request: ItemRequest) -> Result:
        _, item = _read_message(request)
        return self._encryption.generate_item(caller.principal, _read_id(request), request.size, item)


def _read_id(request: ItemRequest) -> str:
    return fields.key_name("name", request.name)


def _read_plaintext(request: ItemRequest) -> tuple[bytes, Item]:
    message = _read_message(request)
    if len(request.data) > MAX_PLAINTEXT_BYTES:
        raise refuse_size(len(request.data), MAX_PLAINTEXT_BYTES)
    return message


def _read_message(request: ItemRequest) -> tuple[bytes, Item]:
    """Checks the limits of the context and of the authenticated data."""
    item = request.item
    for value in item.context.values():
        if len(value) > MAX_CONTEXT_BYTES // 3 * 4:
            raise InvalidField("context", f"has more than {MAX_CONTEXT_BYTES} bytes; send a hash of it instead")
    if item.aad:
        fields.aad(item.aad)
    return request.data, item
