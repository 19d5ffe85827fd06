"""Records of the replacement of a member."""

from enum import Enum

from qkms_client.types.cluster import Member
from qkms_client.types.frozen import frozen


class ReplacementAction(Enum):
    """What a replacement needs next: `add_member` or `promote_member` for the successor, `remove_member` for the
    old member, time, or nothing.
    """

    ADD = "add"
    PROMOTE = "promote"
    REMOVE = "remove"
    WAIT = "wait"
    DONE = "done"


@frozen
class ReplacementStep:
    """The next step of a replacement. `description`: what to do, what to wait for, or the result.

    `successor`: the new member; before it is added, the arguments of `add_member`, with an empty `site` if none is
    to be declared. `predecessor`: the old member; None if the cluster has forgotten it. `is_recorded`: the cluster
    remembers this replacement. `warnings`: what the cluster loses.
    """

    action: ReplacementAction
    description: str
    successor: Member
    predecessor: Member | None = None
    is_recorded: bool = True
    warnings: tuple[str, ...] = ()
