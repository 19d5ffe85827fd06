"""Measures the round trip to every connected member, and stretches the timers to fit.

A sample includes the time that both ends take to answer, so the estimate is the shortest of the latest ones: a
pause does not raise it, and one fast answer lowers it again. Only liveness depends on the timers.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import replace

from qkms_node.consensus.model.messages import Ping
from qkms_node.consensus.model.settings import Timing
from qkms_node.consensus.raft.core import Core

PING_EVERY_S = 0.5
SAMPLES = 8
LONGEST_S = 1.0  # a slower member stretches the timers no further
SILENT_S = 2.0


class RoundTrips:
    """Pings the connected members, and adapts the engine's timers to their answers.

    Attributes:
        seconds: The estimated round trip to each connected member that has answered. Members from before cluster
            version 7 never answer.
        silent: The members in `seconds` that have stopped answering. The connection does not show this, because
            the kernel keeps it open for a frozen process.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._configured = core.timing
        self._samples: dict[str, deque[float]] = {}
        self._pinged_at: dict[str, float] = {}  # unanswered pings, at most one per member
        self._due_at = float("-inf")
        self.seconds: Mapping[str, float] = {}
        self.silent: frozenset[str] = frozenset()

    def step(self) -> None:
        """Pings the members when that is due."""
        core = self._core
        if core.now() >= self._due_at:
            self._due_at = core.now() + PING_EVERY_S
            for peer in core.connected - self._pinged_at.keys():
                self._ping(peer)
            overdue = (peer for peer, pinged_at in self._pinged_at.items() if core.now() - pinged_at > SILENT_S)
            self.silent = frozenset(peer for peer in overdue if peer in self.seconds)

    def peer_changed(self, peer: str) -> None:
        """Called when the connection to `peer` opens or is lost."""
        self._pinged_at.pop(peer, None)
        if peer in self._core.connected:
            self._ping(peer)
        self._adapt()

    def on_pong(self, peer: str) -> None:
        pinged_at = self._pinged_at.pop(peer, None)
        if pinged_at is not None:
            self._samples.setdefault(peer, deque(maxlen=SAMPLES)).append(self._core.now() - pinged_at)
            self._adapt()

    def _ping(self, peer: str) -> None:
        self._pinged_at[peer] = self._core.now()
        self._core.send(peer, Ping())

    def _adapt(self) -> None:
        core = self._core
        known = {peer: min(samples) for peer, samples in self._samples.items()}
        self.seconds = {peer: trip_s for peer, trip_s in known.items() if peer in core.connected}
        voters = core.members.other_voters
        far_s = max((self.seconds.get(voter, 0.0) for voter in voters), default=0.0)
        # The nearest voters that still make a majority with this one if one of them fails. Disconnected ones
        # count, or the leader's death would stretch the timers just when they run out.
        nearest = sorted(known.get(voter, 0.0) for voter in voters)[: (len(voters) + 1) // 2 + 1]
        near_s = min(max(nearest, default=0.0), far_s)
        core.set_timers(_stretch(self._configured, far_s), _stretch(self._configured, near_s))


def _stretch(configured: Timing, round_trip_s: float) -> Timing:
    """Returns the configured timing, with its timeouts raised where they are too short for this round trip.

    Each step of an election takes one round trip, and so does a new leader's first heartbeat.
    """
    trip_s = min(round_trip_s, LONGEST_S)
    return replace(
        configured,
        election_timeout_min_s=max(configured.election_timeout_min_s, 1.5 * trip_s),
        election_timeout_max_s=max(configured.election_timeout_max_s, 2 * trip_s),
        leader_fallback_s=max(configured.leader_fallback_s, 3 * trip_s),
    )
