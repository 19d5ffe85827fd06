"""Maps failed gRPC calls to typed errors.

Reads the google.rpc.Status in `grpc-status-details-bin`. A status without
ErrorInfo of the domain "qkms" does not come from a node's service, but from the
connection or from gRPC itself.
"""

from collections.abc import Iterable
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from google.rpc import code_pb2, error_details_pb2, status_pb2

from qkms.approvals import APPROVAL
from qkms.batchable import STATUS_FIELD
from qkms.v1 import crypto_pb2 as pb
from qkms_client.errors import (
    BY_REASON,
    AnswerNotUnderstood,
    ApprovalRequired,
    DeadlineExceeded,
    FieldViolation,
    Overloaded,
    PermissionDenied,
    QkmsError,
    Unavailable,
)
from qkms_client.transport.flow import Event

DOMAIN = "qkms"
DETAILS_KEY = "grpc-status-details-bin"
UNAUTHENTICATED = "unauthenticated"
"""In the metadata of a PermissionDenied if the node no longer accepts the certificate: revoked or expired."""
QUEUED = "queued"
"""In the metadata of a DeadlineExceeded if the node served other calls of the same batch: it is busy, not down."""
NO_TOKEN = "no_token"  # noqa: S105
"""The `problem` in the metadata of a ProfileInvalid if the source of a login has no token at the moment."""

# Statuses that gRPC itself creates when a connection or a server process goes away.
_CONNECTION_LOST = frozenset(
    {
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.CANCELLED,
        grpc.StatusCode.UNKNOWN,
        grpc.StatusCode.INTERNAL,
        grpc.StatusCode.ABORTED,
    }
)

# Messages of gRPC if no connection could be made at all. If a later gRPC rewords them,
# the call counts as possibly sent, which is the safe side.
_NEVER_SENT = ("failed to connect to all addresses", "DNS resolution failed", "errors resolving")


class NotSent(Unavailable):
    """The request never left this process: no connection to the node could be made."""


class OutsideSite(NotSent):
    """The call carries a secret, which must stay in the site, and the node is not known to be there."""

    advice = "compare the profile's site and endpoints with `qkms sites`"


class Rejected(NotSent):
    """The server was reached, but it is not a node, or refuses this caller's certificate."""


class CertificateUnusable(Rejected):
    """No node accepts the caller's own certificate, so the call is not retried."""

    advice = "get another certificate"


class CertificateExpired(CertificateUnusable):
    """The caller's own certificate has expired; no node was asked."""

    advice = "renew the certificate"


class AlgorithmUnsupported(CertificateUnusable):
    """The installed libraries cannot use the cluster's certificates."""

    advice = "upgrade these libraries"


def error_of(code: grpc.StatusCode, details: str | None, metadata: Iterable[tuple[str, str | bytes]]) -> QkmsError:
    """The error of a finished call, from its status code, message and trailing metadata."""
    text = details or code.name
    rich = _rich_status(metadata)
    if rich is not None:
        error = _typed(rich)
        if error is not None:
            return error
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return DeadlineExceeded("no response in time")
    if code is grpc.StatusCode.PERMISSION_DENIED:
        return PermissionDenied(text)
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED and "larger than max" not in text:
        return Overloaded(text)
    if code in _CONNECTION_LOST:
        if any(mark in text for mark in _NEVER_SENT):
            return NotSent(text)
        return Unavailable(f"the connection failed: {text}")
    return QkmsError(text, reason=code.name)


def unless_expired(error: QkmsError) -> QkmsError:
    """Converts a refusal to CertificateExpired if that is its cause, which only the error's message reveals."""
    has_expired = UNAUTHENTICATED in error.metadata and "certificate expired on" in error.message
    return CertificateExpired(error.message) if has_expired else error


def error_of_call(call: Any) -> QkmsError:
    """The error of a failed call. What gRPC raises is a grpc.Call too; its type does not say so."""
    return error_of(call.code(), call.details(), call.trailing_metadata() or ())


def error_of_status(status: status_pb2.Status) -> QkmsError:
    """The error of a call within Batch or Stream, from the status in its response."""
    codes = {code.value[0]: code for code in grpc.StatusCode}
    return _typed(status) or error_of(codes.get(status.code, grpc.StatusCode.UNKNOWN), status.message, ())


def _rich_status(metadata: Iterable[tuple[str, str | bytes]]) -> status_pb2.Status | None:
    for key, value in metadata:
        if key == DETAILS_KEY and isinstance(value, bytes):
            try:
                return status_pb2.Status.FromString(value)
            except DecodeError:
                return None
    return None


def _typed(status: status_pb2.Status) -> QkmsError | None:
    try:
        return _detailed(status)
    except DecodeError:
        return None


def _detailed(status: status_pb2.Status) -> QkmsError | None:
    info = error_details_pb2.ErrorInfo()
    retry = error_details_pb2.RetryInfo()
    bad = error_details_pb2.BadRequest()
    retry_after: float | None = None
    for detail in status.details:
        if detail.Is(error_details_pb2.RetryInfo.DESCRIPTOR):
            detail.Unpack(retry)
            retry_after = retry.retry_delay.ToMilliseconds() / 1000
        elif detail.Is(error_details_pb2.ErrorInfo.DESCRIPTOR):
            detail.Unpack(info)
        elif detail.Is(error_details_pb2.BadRequest.DESCRIPTOR):
            detail.Unpack(bad)
    if info.domain != DOMAIN:
        return None
    if info.reason == PermissionDenied.default_reason and status.code == code_pb2.UNAUTHENTICATED:
        info.metadata[UNAUTHENTICATED] = "true"
    kind = ApprovalRequired if APPROVAL in info.metadata else BY_REASON.get(info.reason, QkmsError)
    return kind(
        status.message,
        reason=info.reason,
        metadata=info.metadata,
        retry_after=retry_after,
        fields=tuple(FieldViolation(v.field, v.description) for v in bad.field_violations),
    )


def event_of(answer: pb.CryptoAnswer, now: float) -> Event:
    """Returns the event that a separate RPC would have produced."""
    field = answer.WhichOneof("answer")
    if field is None:
        return Event(
            now, error=AnswerNotUnderstood("the response to a call has no result that this client understands")
        )
    if field == STATUS_FIELD:
        return Event(now, error=error_of_status(answer.status))
    return Event(now, response=getattr(answer, field))
