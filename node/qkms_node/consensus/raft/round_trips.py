"""Measures the round trip to every connected member, for the `timers`.

A sample includes the time that both ends take to answer, so the estimate is the shortest of the latest ones: a
pause does not raise it, and one fast answer lowers it again.
"""

from collections import deque
from collections.abc import Mapping

from qkms_node.consensus.model.messages import Ping
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.raft.pauses import Pauses

PING_EVERY_S = 0.5
SAMPLES = 8
LONGEST_S = 1.0  # a slower member stretches the timers no further
SILENT_S = 2.0


class RoundTrips:
    """Pings the connected members.

    Attributes:
        seconds: The estimated round trip to each connected member that has answered. Members from before cluster
            version 7 never answer.
        silent: The members in `seconds` that have stopped answering. The connection does not show this, because
            the kernel keeps it open for a frozen process.
        far_s: The round trip to the farthest connected voter.
        near_s: The round trip within which a majority remains if one voter fails.
    """

    def __init__(self, core: Core, pauses: Pauses) -> None:
        self._core = core
        self._pauses = pauses
        self._samples: dict[str, deque[float]] = {}
        self._pinged_at: dict[str, float] = {}  # unanswered pings, at most one per member
        self._due_at = float("-inf")
        self.seconds: Mapping[str, float] = {}
        self.silent: frozenset[str] = frozenset()
        self.far_s = 0.0
        self.near_s = 0.0

    def step(self) -> None:
        """Pings the members when that is due."""
        core = self._core
        if core.now() >= self._due_at:
            self._due_at = core.now() + PING_EVERY_S
            for peer in core.connected - self._pinged_at.keys():
                self._ping(peer)
            self.silent = frozenset(filter(self._is_overdue, self._pinged_at.keys() & self.seconds.keys()))

    def _is_overdue(self, peer: str) -> bool:
        pauses_s = self._pauses.own_s + self._pauses.get_expected(peer)
        return self._core.now() - self._pinged_at[peer] > SILENT_S + 2 * pauses_s

    def peer_changed(self, peer: str) -> None:
        """Called when the connection to `peer` opens or is lost."""
        self._pinged_at.pop(peer, None)
        if peer in self._core.connected:
            self._ping(peer)
        self._estimate()

    def on_pong(self, peer: str) -> None:
        pinged_at = self._pinged_at.pop(peer, None)
        if pinged_at is not None:
            self._samples.setdefault(peer, deque(maxlen=SAMPLES)).append(self._core.now() - pinged_at)
            self._estimate()

    def _ping(self, peer: str) -> None:
        self._pinged_at[peer] = self._core.now()
        self._core.send(peer, Ping())

    def _estimate(self) -> None:
        core = self._core
        known = {peer: min(samples) for peer, samples in self._samples.items()}
        self.seconds = {peer: trip_s for peer, trip_s in known.items() if peer in core.connected}
        voters = core.members.other_voters
        self.far_s = min(max((self.seconds.get(voter, 0.0) for voter in voters), default=0.0), LONGEST_S)
        # The nearest voters that still make a majority with this one if one of them fails. Disconnected ones
        # count, or the leader's death would stretch the timers just when they run out.
        nearest = sorted(known.get(voter, 0.0) for voter in voters)[: (len(voters) + 1) // 2 + 1]
        self.near_s = min(max(nearest, default=0.0), self.far_s)
