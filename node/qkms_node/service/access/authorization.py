"""Authorises a read twice: when it arrives, and again on the ledger state that it is answered from.

The first decision precedes any work, so unauthorised calls at the bounded levels, the busy ones, cost nothing. A
denial counts only if the ledger is as fresh as the call demands: a call that demands an exact state is not denied
because this node has yet to learn of a new permission. The second ensures that one revoked at another node
ends here within the staleness bound.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.service.ledger.freshness import Consistency, Freshness, Level

EXACT = frozenset({Level.LINEARIZABLE, Level.AT_LEAST})

_Fresh = TypeVar("_Fresh")


async def admit(
    guard: Guard, freshness: Freshness, wanted: Consistency, principal: str, action: str, key_id: str = ""
) -> None:
    """Returns when the ledger is as fresh as `wanted` and its rules allow the action.

    Raises the QkmsErrors of the guard and of Freshness.ensure.
    """
    await authorize_twice(
        partial(guard.require, principal, action, key_id),
        partial(freshness.ensure, wanted),
        partial(guard.still, principal, action, key_id),
        exact=wanted.level in EXACT,
    )


async def authorize_twice(
    require: Callable[[], None], fresh: Callable[[], Awaitable[_Fresh]], still: Callable[[], None], *, exact: bool
) -> _Fresh:
    """Calls `require`, which counts against a rate limit, then `fresh`, then `still`. Returns the result of
    `fresh`.

    `exact`: the call demands an exact ledger state, so an earlier denial does not count.
    """
    try:
        require()
    except QkmsError as error:
        if error.code != "PERMISSION_DENIED" or not exact:
            raise
        found = await fresh()
        require()
        return found
    found = await fresh()
    still()
    return found
