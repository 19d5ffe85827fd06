"""A witness gets entries last, so that it can vote for a surviving voter when the leader is lost.

It gets an entry once the leader has flushed it and every other voter that keeps up holds it. A voter keeps up if
it has answered within the longest election timeout, and holds all that was flushed before that time. So the loss
of a voter delays writes once, by that timeout. A committed entry needs no wait: every majority has it.
"""

from collections import deque
from collections.abc import Mapping

from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.raft.progress import Progress


class WitnessLag:
    """Belongs to one term of a leader."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._flushed = 0
        self._overdue = 0  # the last entry that was flushed more than a timeout ago
        self._recent: deque[tuple[float, int]] = deque()  # time and last entry of the later flushes

    def flushed(self) -> None:
        """Records that the leader's whole log is durable."""
        core = self._core
        if core.last_index > self._flushed:
            self._flushed = core.last_index
            self._recent.append((core.now(), self._flushed))
        since = self._find_timeout_start()
        while self._recent and self._recent[0][0] < since:
            self._overdue = self._recent.popleft()[1]

    def find_limit(self, followers: Mapping[str, Progress]) -> int:
        """Returns the last entry that a witness may get now."""
        core = self._core
        since = self._find_timeout_start()
        voters = (followers.get(voter) for voter in core.members.other_voters if voter not in core.witnesses)
        held = (
            each.match for each in voters if each and each.answered_at >= since and each.match >= self._overdue
        )
        return max(core.commit_index, min([self._flushed, *held]))

    def _find_timeout_start(self) -> float:
        return self._core.now() - self._core.timing.election_timeout_max_s
