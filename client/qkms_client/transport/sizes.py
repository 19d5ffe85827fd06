"""Checks the size of a request before it is sent, and reports errors like the node.

The node's gRPC layer rejects a larger message before the node sees it, and names neither field nor limit.
"""

from google.protobuf.message import Message

from qkms.v1 import crypto_pb2
from qkms_client.errors import FieldViolation, InvalidField, PlaintextTooLarge, QkmsError

MAX_DATA_BYTES = 65_536
MAX_REQUEST_BYTES = 512 * 1024

_DATA = frozenset({"plaintext", "additional_authenticated_data", "message", "digest", "data"})
_OF_DATA = crypto_pb2.DESCRIPTOR.name
"""The limit applies to those fields in this file only; `data` of a backup is not a caller's data."""


def check_size(request: Message) -> None:
    """Raises PlaintextTooLarge or InvalidField, which names the field, its size and the limit."""
    whole = request.ByteSize()
    if whole <= MAX_DATA_BYTES:
        return
    sizes = {field.name: len(value) for field, value in request.ListFields() if isinstance(value, bytes)}
    of_data = request.DESCRIPTOR.file.name == _OF_DATA
    for name, size in sizes.items():
        if of_data and name in _DATA and size > MAX_DATA_BYTES:
            raise _too_large(name, size, MAX_DATA_BYTES)
    if whole > MAX_REQUEST_BYTES:
        name = max(sizes, key=lambda each: sizes[each], default="request")
        raise _too_large(name, sizes.get(name, whole), MAX_REQUEST_BYTES)


def _too_large(field: str, size: int, limit: int) -> QkmsError:
    told = f"is {size} bytes, the limit is {limit}"
    kind: type[QkmsError] = InvalidField
    if field == "plaintext":
        kind, told = PlaintextTooLarge, f"{told}; encrypt large data with a data key"
    return kind(f"{field}: {told}", metadata={"limit": str(limit)}, fields=(FieldViolation(field, told),))
