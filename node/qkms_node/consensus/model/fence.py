"""Lets a member stop because a later history has replaced its cluster.

Consensus only carries the claim between members, and halts. Whom to tell and whom to believe follows from the
ledger, so the node decides that: see `service.cluster.supersession`.
"""

from collections.abc import Sequence
from typing import NamedTuple

from qkms_node.consensus.model.messages import Claim


class Visit(NamedTuple):
    """A connection from a node of this cluster. `version`: the newest that both ends support."""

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
    """Never closes; a node supplies a subclass. The engine calls every method on its own thread.

    `claim`: while there is one, the member neither votes nor commits, and tells it to every caller.
    """

    claim: Claim | None = None

    def answer(self, visit: Visit) -> Claim | None:
        """What to tell a caller instead of accepting it."""
        return None

    def hear(self, peer: str, claim: Claim, *, has_quorum: bool) -> None:
        """Takes what a member has answered at its configured address."""

    def keep_tail(self, commands: Sequence[LoggedCommand]) -> None:
        """Takes the commands that were in the log, but not applied, when the member halted."""
