"""Who owns a key, for rules with the condition `own_keys`.

A node authorizes a command on its own copy of the ledger, in which the key may be missing, or may be an earlier
one of that name. So the command carries the condition, and the ledger checks it again.
"""

from qkms.access_patterns import EXTERNAL
from qkms_node.ledger.access.patterns import matches
from qkms_node.ledger.command import Ownership, Request
from qkms_node.ledger.state import Refusal, State


def is_owner(claim: Ownership, creator: str) -> bool:
    """Whether a key of `creator` meets the condition. Nobody owns a key without one.

    Another CA chooses the names of its clients, so only patterns that begin with `external:` match them.
    """
    return bool(creator) and (
        creator == claim.principal
        or any(
            matches(pattern, creator) and pattern.startswith(EXTERNAL) == creator.startswith(EXTERNAL)
            for pattern in claim.creators
        )
    )


def check_ownership(state: State, request: Request) -> None:
    """Refuses a request that was allowed on its caller's own keys, if one of them is another's."""
    for claim in request.owned or ():
        if (key := state.keys.get(claim.key_id)) is not None:
            check_creator(request, claim.key_id, key.creator or "")


def check_creator(request: Request, key_id: str, creator: str) -> None:
    """The same for one id, which may also be that of a mount or of a discarded key."""
    if any(claim.key_id == key_id and not is_owner(claim, creator) for claim in request.owned or ()):
        raise Refusal(
            "PERMISSION_DENIED",
            f"{request.principal} may change only its own keys, and keys/{key_id} is not one of them",
            principal=request.principal,
        )
