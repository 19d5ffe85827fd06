"""Who owns a key, for rules with the condition `own_keys`.

A node authorizes a command on its own copy of the ledger, in which the key may be missing, or may be an earlier
one of that name. So the command carries the condition, and the ledger checks it again.
"""

from qkms.access_patterns import EXTERNAL
from qkms_node.ledger.access.patterns import matches
from qkms_node.ledger.command import Ownership, Request
from qkms_node.ledger.state import Refusal, State


def is_owner(claim: Ownership, creator: str) -> bool:
    """Returns whether `claim` accepts a key that `creator` has created. A key without a creator has no owner.

    An external CA can give its clients any name. So a creator that begins with `external:` matches only patterns
    that begin with `external:` too, and not, for example, `*`.
    """
    return bool(creator) and (
        creator == claim.principal
        or any(
            matches(pattern, creator) and pattern.startswith(EXTERNAL) == creator.startswith(EXTERNAL)
            for pattern in claim.creators
        )
    )


def check_ownership(state: State, request: Request) -> None:
    """Refuses a request that the policy allowed only on the caller's own keys, if the caller does not own one.

    A key that does not exist passes, because the request may be about to create it.
    """
    for claim in request.owned or ():
        if (key := state.keys.get(claim.key_id)) is not None:
            check_creator(request, claim.key_id, key.creator or "")


def check_creator(request: Request, key_id: str, creator: str) -> None:
    """Refuses a request that has to own `key_id`, if its claim does not accept `creator`.

    The caller looks up the creator, so this also works for a mount or a discarded key.
    """
    if any(claim.key_id == key_id and not is_owner(claim, creator) for claim in request.owned or ()):
        raise Refusal(
            "PERMISSION_DENIED",
            f"{request.principal} may change only its own keys, and keys/{key_id} is not one of them",
            principal=request.principal,
        )
