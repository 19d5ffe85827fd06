"""Authorises a read twice: when it arrives, and again on the ledger state that it is answered from.

The first decision comes before any work. Most calls ask for bounded consistency, so an unauthorised one costs
nothing. A denial counts only if the ledger is as fresh as the call demands: a call that demands an exact state is
not denied just because this node has yet to learn of a new permission.

The second decision ensures that a permission which was revoked at another node ends here within the staleness
bound.
"""

from collections.abc import Awaitable, Callable
from functools import partial

from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.service.ledger.freshness import Consistency, Freshness, Level

EXACT = frozenset({Level.LINEARIZABLE, Level.AT_LEAST})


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


async def authorize_twice[Fresh](
    require: Callable[[], None], fresh: Callable[[], Awaitable[Fresh]], still: Callable[[], None], *, exact: bool
) -> Fresh:
    """Authorizes a call, waits for a fresh ledger, and authorizes the call again. Returns the result of `fresh`.

    Args:
        require: Makes the first decision, which counts against a rate limit.
        fresh: Waits until the ledger is fresh enough.
        still: Makes the second decision.
        exact: Whether the call demands an exact ledger state. A denial before the wait is then not final, and
            `require` decides again after the wait.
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
