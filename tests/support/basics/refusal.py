"""Errors of calls made directly to one node, without the SDK's retries and failover, and persistent errors."""

from collections.abc import Callable
from typing import cast

import grpc

from qkms_client.errors import QkmsError, Retryable
from qkms_client.transport.failures.status import error_of
from qkms_dev.cluster.waits import NotYet, wait_for


class NotRefused(Exception):
    """The call was answered; the message has the type of the answer."""


def refusal_of(call: Callable[[], object]) -> QkmsError:
    """The typed error of a failing blocking gRPC call. Raises NotRefused if it succeeds."""
    try:
        answer = call()
    except grpc.RpcError as error:
        ended = cast("grpc.Call", error)
        return error_of(ended.code(), ended.details(), ended.trailing_metadata() or ())
    raise NotRefused(type(answer).__name__)


def wait_refused(kind: type[QkmsError], call: Callable[[], object]) -> None:
    """Repeats a call of the SDK until it ends with this error. Raises NotRefused if it succeeds.

    It may end with another one while the cluster elects a leader, or if a node does not answer in time.
    """

    def refused() -> None:
        try:
            answer = call()
        except kind:
            return
        except Retryable as error:
            raise NotYet(str(error)) from None
        raise NotRefused(type(answer).__name__)

    wait_for(kind.__name__, refused, 30)
