"""Keeps secrets out of error reports, by removing the local variables from the SDK's part of a traceback.

Error reporters such as Sentry send the local variables of every frame. Redacting types are not enough: a caller
passes plaintexts and passphrases as plain bytes, and gRPC and `cryptography` need keys in the same form. So an
exception loses these variables when it leaves a public function. Its files, functions and line numbers remain.
"""

import gc
from collections.abc import Callable
from functools import wraps
from traceback import walk_tb
from types import FrameType


def hides_locals[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Decorates a function so that its exceptions carry no local variables. `checked` does this as well."""

    @wraps(function)
    def wrapper(*args: P.args, **options: P.kwargs) -> T:
        try:
            return function(*args, **options)
        except BaseException as error:
            del args, options
            clear_locals(error)
            raise

    return wrapper


def clear_locals(error: BaseException) -> None:
    """Removes the variables of the functions that `error` and its causes have left.

    If the caller of the SDK is itself handling an exception, that exception keeps its variables.
    """
    pending = [error]
    seen = {id(error)}
    while pending:
        current = pending.pop()
        for frame, _ in walk_tb(current.__traceback__):
            if _has_ended(frame):
                frame.clear()
        for cause in (current.__cause__, current.__context__):
            if cause is not None and id(cause) not in seen and not _is_being_handled(cause):
                seen.add(id(cause))
                pending.append(cause)


def _is_being_handled(error: BaseException) -> bool:
    return error.__traceback__ is not None and not _has_ended(error.__traceback__.tb_frame)


def _has_ended(frame: FrameType) -> bool:
    """Whether the frame's function is neither running nor suspended.

    No attribute shows that, but CPython hands a frame to the garbage collector only when its function ends.
    """
    return gc.is_tracked(frame)
