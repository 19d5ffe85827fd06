"""Lets a member stop because a later history has replaced its cluster.

A member learns of this from a `Claim`. Consensus only carries claims between members, and halts when it is told
to. Which peers get a claim, and whose claim is believed, follows from the ledger. So the node decides that, in
`service.disasters.supersession`.
"""

from collections.abc import Sequence
from typing import NamedTuple

from qkms_node.consensus.model.messages import Claim


class Visit(NamedTuple):
    """An incoming connection from a node with this cluster's id.

    Attributes:
        is_admitted: Whether this member accepts the peer as a member.
        is_revoked: Whether the peer's certificate is refused.
        version: The newest cluster version that both ends support.
    """

    peer: str
    is_admitted: bool
    is_revoked: bool
    version: int


class LoggedCommand(NamedTuple):
    """The arguments of `StateMachine.apply`."""

    entry: int
    time_ms: int
    command: bytes


class Fence:
    """Decides whether this member must halt. This base class never halts it, and a node supplies a subclass.

    The engine calls every method on its own thread. While `claim` is set, the member neither votes nor commits,
    and sends the claim to every node that dials it.
    """

    claim: Claim | None = None

    def answer(self, visit: Visit) -> Claim | None:
        """Returns the claim to send to a visiting node instead of accepting its connection, or None."""
        return None

    def hear(self, peer: str, claim: Claim, *, has_quorum: bool) -> None:
        """Receives a claim with which `peer` answered when this member dialed it at its configured address."""

    def keep_tail(self, commands: Sequence[LoggedCommand]) -> None:
        """Takes the commands that were in the log, but not applied, when the member halted."""
