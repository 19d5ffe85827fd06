"""Keeps blocking code from dropping an awaitable that a user's stream or callback returns.

Such a stream does nothing until its result is awaited, so a file would stay empty without an error. Code in a
thread of an asynchronous caller has the result awaited by that caller's event loop. All other code refuses it.
"""

import inspect
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

WAIT_FOR: ContextVar[Callable[[Awaitable[Any]], Any]] = ContextVar("wait_for")
"""Blocks until an event loop has awaited its argument, and returns the result."""


def settle(result: Any) -> Any:
    """Returns the result of a user's function, after awaiting it if necessary. Raises TypeError if it cannot."""
    if not inspect.isawaitable(result):
        return result
    if wait_for := WAIT_FOR.get(None):
        return wait_for(result)
    discard(result)
    raise TypeError(
        f"{getattr(result, '__qualname__', 'a stream or callback')} is asynchronous, and cannot be awaited here; "
        "pass a path or a blocking one, or use AsyncClient"
    )


def require_plain(name: str, function: object) -> None:
    """Raises TypeError if the argument `name` is an `async` function, for callers that never await it."""
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"{name} must be a plain function, because it is not awaited; let it start a task")


def discard(result: Awaitable[Any]) -> None:
    """Closes a coroutine that will not run, about which Python would warn."""
    if inspect.iscoroutine(result):
        result.close()
