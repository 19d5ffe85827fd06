"""Waits for a condition: `eventually` in a coroutine, and `until` elsewhere.

Both return the condition's first true value, and let its exceptions pass. After a generous deadline they fail
with the condition's source and its last result. A condition can say more by raising `NotYet`.
"""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any

from qkms_dev.cluster.waits import NotYet, WaitExpired, patient

DEADLINE_S = 60
POLL_S = 0.02


async def eventually(condition: Callable[[], Any], what: str = "") -> Any:
    """The condition may be a coroutine function. The deadline also ends one that hangs."""
    seen: object = "no result, because the condition hangs"
    try:
        async with asyncio.timeout(patient(DEADLINE_S)) as deadline:
            while True:
                try:
                    found = condition()
                    if seen := (await found if inspect.isawaitable(found) else found):
                        return seen
                except NotYet as reason:
                    seen = reason
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        if not deadline.expired():
            raise
    raise _explain(condition, what, seen)


def until(condition: Callable[[], Any], what: str = "") -> Any:
    deadline = time.monotonic() + patient(DEADLINE_S)
    while True:
        try:
            if seen := condition():
                return seen
        except NotYet as reason:
            seen = reason
        if time.monotonic() >= deadline:
            raise _explain(condition, what, seen)
        time.sleep(POLL_S)


def _explain(condition: Callable[[], Any], what: str, seen: object) -> WaitExpired:
    what = what or (inspect.getsource(condition).strip() if inspect.isfunction(condition) else repr(condition))
    return WaitExpired(f"waited {patient(DEADLINE_S):g} s for {what}\nlast seen: {seen!r}")
