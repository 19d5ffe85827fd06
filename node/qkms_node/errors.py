"""Errors of service calls.

Each has a stable `code` (the ErrorInfo reason in gRPC), metadata, and a message that says what happened to what
and what to do next. `api.errors` maps codes to gRPC statuses. No error contains a secret.
"""

import asyncio
from typing import Any, Self

from qkms.crypto.limits import FieldRefused


class QkmsError(Exception):
    """A call failed or was refused.

    `retry_after_s` is set if a retry may succeed.
    """

    def __init__(self, code: str, message: str, retry_after_s: float | None = None, **metadata: object) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.retry_after_s = retry_after_s
        self.metadata = {name: str(value) for name, value in metadata.items()}

    def copy(self) -> Self:
        """Returns the same error without a traceback. Raise a copy of an error that is stored; see `detach`."""
        copied = self.__class__.__new__(self.__class__, *self.args)
        vars(copied).update(vars(self))
        return copied


def detach[E: BaseException](error: E) -> E:
    """Drops the traceback and the causes of an exception that is about to be stored, and returns it.

    A traceback holds the variables of its frames: the request, its plaintext, and usually whatever stores the
    exception. Such a cycle would stay in memory until the next garbage collection.
    """
    causes = error.__cause__, error.__context__
    error.__traceback__ = error.__cause__ = error.__context__ = None
    for cause in causes:
        if cause is not None:
            detach(cause)
    return error


def discard_outcome(future: asyncio.Future[Any]) -> None:
    """Detaches the exception or cancellation of a finished future, and drops the future's own traceback."""
    try:
        future.result()  # unlike `exception`, this hands the traceback over
    except (Exception, asyncio.CancelledError) as error:
        detach(error)


class Unidentified(QkmsError):
    """The caller cannot be identified. The code is PERMISSION_DENIED, the gRPC status UNAUTHENTICATED."""

    def __init__(self, message: str) -> None:
        super().__init__("PERMISSION_DENIED", message)


class CommandRefused(QkmsError):
    """The ledger refused a committed command, so every node gives this response, however far it lags."""


class InvalidField(QkmsError):
    """A field of the request is invalid; `field` is its path in the request."""

    def __init__(self, field: str, problem: str, code: str = "INVALID_FIELD", **metadata: object) -> None:
        super().__init__(code, f"{field}: {problem}", None, **metadata)
        self.field = field
        self.problem = problem

    @staticmethod
    def of(refused: FieldRefused) -> InvalidField:
        """Converts the error of a check that the SDK shares."""
        return InvalidField(refused.field, refused.problem, refused.code, **refused.metadata)
