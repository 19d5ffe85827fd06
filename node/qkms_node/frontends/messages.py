"""Decodes protobuf requests, for both listeners that speak gRPC."""

from typing import Any

from google.protobuf.message import DecodeError

from qkms_node.api.call import Call
from qkms_node.api.caller import Caller
from qkms_node.api.operations import Operation
from qkms_node.errors import InvalidField

MAX_MESSAGE_BYTES = 512 * 1024
"""The largest single request has a plaintext and its authenticated data, 64 KiB each."""


def decode(kind: Any, body: bytes) -> Any:
    """Returns the message of this class. Raises InvalidField."""
    try:
        return kind.FromString(body)
    except DecodeError:
        method = kind.DESCRIPTOR.name.removesuffix("Request")
        raise InvalidField("request", f"is not a request of {method}") from None


def decode_call(caller: Caller, operation: Operation[Any, Any], kind: Any, body: bytes) -> Call[Any, Any]:
    """Returns the call of a request; the pipeline refuses it if the request cannot be decoded."""
    try:
        return Call(caller, operation, decode(kind, body) if caller.principal else None, len(body))
    except InvalidField as error:
        call = Call(caller, operation, None)
        call.refuse(error)
        return call
