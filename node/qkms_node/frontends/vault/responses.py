"""Encodes responses in the form of Vault: an envelope around `data` or `auth`, or a list of errors."""

import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import grpc
import msgspec

from qkms_node.api.errors import status_code
from qkms_node.errors import QkmsError
from qkms_node.frontends.http import Response

_IDS = random.Random()  # noqa: S311
_S = grpc.StatusCode
STATUS = {
    _S.PERMISSION_DENIED: 403,
    _S.UNAUTHENTICATED: 403,
    _S.RESOURCE_EXHAUSTED: 429,
    _S.UNAVAILABLE: 503,
    _S.DEADLINE_EXCEEDED: 503,
    _S.INTERNAL: 500,
}
"""HTTP status by gRPC status; everything else is the caller's fault, 400."""


@dataclass(slots=True, repr=False)
class Envelope:
    """The content of a response: `data` or `auth`, either of which may hold a secret.

    If both are None, the response has no body. With `is_flat`, the fields of `data` also appear at the top level,
    as on Vault's oldest paths.
    """

    data: dict[str, Any] | None = None
    status: int = 200
    auth: dict[str, Any] | None = None
    warnings: list[str] | None = None
    is_flat: bool = False


def respond(result: Envelope, mount_type: str, warnings: Sequence[str]) -> Response:
    """The response to a request that succeeded, wholly or in part. Some clients require every member."""
    if result.status == 404 and result.data is None:
        return encode_errors(404)
    if result.data is None and result.auth is None and not result.warnings:
        return Response(204)  # as in Vault, also if the request had undefined fields
    warned = [*warnings, *(result.warnings or ())]
    envelope = {
        "request_id": _draw_request_id(),
        "lease_id": "",
        "renewable": False,
        "lease_duration": 0,
        "data": result.data,
        "wrap_info": None,
        "warnings": warned or None,
        "auth": result.auth,
        "mount_type": mount_type,
    }
    return encode_json((result.data or {}) | envelope if result.is_flat else envelope, result.status)


def _draw_request_id() -> str:
    """A random UUID in a third of the time of `uuid4`. It identifies nothing, so it need not be unpredictable."""
    digits = f"{_IDS.getrandbits(120):030x}"
    return f"{digits[:8]}-{digits[8:12]}-4{digits[12:15]}-8{digits[15:18]}-{digits[18:]}"


class ServerError(QkmsError):
    """A refusal that clients expect with status 500, because Vault sends it so."""


class BadRequest(QkmsError):
    """A refusal that clients expect with status 400, because Vault sends it so."""


def status_of(error: QkmsError) -> int:
    """The HTTP status for an error."""
    if isinstance(error, BadRequest):
        return 400
    return 500 if isinstance(error, ServerError) else STATUS.get(status_code(error), 400)


def encode_refusal(error: QkmsError, *, is_read: bool = False) -> Response:
    """The response to a request that failed. As in Vault, a missing key is 404 only for a read."""
    is_missing = error.code in ("KEY_NOT_FOUND", "KEY_DELETED") and not isinstance(error, ServerError)
    status = 404 if is_read and is_missing else status_of(error)
    wait = {} if error.retry_after_s is None else {"Retry-After": str(max(1, round(error.retry_after_s)))}
    denied = "permission denied: " if status == 403 else ""  # clients look for Vault's words
    return encode_errors(status, f"{denied}{error.message} ({error.code})", headers=wait)


def encode_errors(status: int, *messages: str, headers: Mapping[str, str] | None = None) -> Response:
    """A list of errors."""
    return encode_json({"errors": list(messages)}, status, headers)


def encode_json(content: object, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    """A response in JSON."""
    return Response(status, msgspec.json.encode(content), headers or {})
