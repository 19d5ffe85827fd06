"""Timestamps of log entries, based on the clocks of a majority of voters instead of the leader's alone.

The leader's timestamps trigger scheduled actions, and a destroyed key cannot be restored. So voters send each
other their clocks once a second. A leader that agrees with a majority uses its own clock; otherwise it uses the
majority's. If no majority agrees, time continues from the last timestamp at the speed of the monotonic clock.

Timestamps wait for clocks that were set back a little. They follow a majority that stays far behind them.
"""

from collections.abc import Callable

from qkms_node.consensus.model.messages import Clock
from qkms_node.consensus.raft.core import Core

SEND_EVERY_S = 1.0
AGREE_MS = 60_000  # clocks within this difference agree; requests can be delayed by as much anyway
FOLLOW_BACK_AFTER_S = 10.0


class Clocks:
    """Compares the voters' clocks, and supplies the timestamps of new entries.

    `wall_ms` returns this node's clock, in milliseconds since the Unix epoch.

    Attributes:
        error_ms: How far this node's clock is ahead of the majority's. It is 0 while they agree.
        wrong_peers: The peers whose clocks disagree with the majority's.
    """

    def __init__(self, core: Core, wall_ms: Callable[[], int]) -> None:
        self._core = core
        self._wall_ms = wall_ms
        # Each peer's clock at time 0 of the engine's clock, so that jumps of our own clock do not affect it.
        self._zeros: dict[str, int] = {}
        self._sent_at = float("-inf")
        self._anchor = (0, 0.0)  # (latest timestamp, engine time when it was taken)
        self._behind_since: float | None = None
        self.problem = ""
        self.error_ms = 0
        self.wrong_peers: set[str] = set()

    @property
    def is_wrong(self) -> bool:
        """Whether this node's clock differs from those of a majority."""
        return self.error_ms != 0

    def step(self) -> None:
        """Sends this node's clock to the other voters once a second, and compares theirs."""
        now = self._core.now()
        if now < self._sent_at + SEND_EVERY_S:
            return
        self._sent_at = now
        for peer in self._core.connected & set(self._core.members.other_voters):
            self.announce_to(peer)
        self._compare()
        self._follow_back()

    def announce_to(self, peer: str) -> None:
        """Sends this node's clock to `peer`."""
        self._core.send(peer, Clock(max(0, self._wall_ms())))

    def heard(self, peer: str, message: Clock) -> None:
        self._zeros[peer] = message.time_ms - self._engine_ms()

    def begin(self, time_ms: int) -> None:
        """Called when this node becomes leader: timestamps start at `time_ms`, the latest in the log."""
        self._anchor = (time_ms, self._core.now())
        self._behind_since = None

    def stamp(self) -> int:
        """Returns the timestamp of a new entry."""
        last, at = self._anchor
        agreed = self._agreed_ms(self._wall_ms())
        if agreed is None:
            # Keeps the anchor: re-anchoring would lose the rounded-off part each time.
            return last + int((self._core.now() - at) * 1000)
        self._anchor = max(last, agreed), self._core.now()
        return self._anchor[0]

    def _follow_back(self) -> None:
        agreed = self._agreed_ms(self._wall_ms())
        now = self._core.now()
        if agreed is None or agreed >= self._anchor[0] - AGREE_MS:
            self._behind_since = None
        elif self._behind_since is None:
            self._behind_since = now
        elif now >= self._behind_since + FOLLOW_BACK_AFTER_S:
            self.begin(agreed)

    def _engine_ms(self) -> int:
        return int(self._core.now() * 1000)

    def _agreed_ms(self, own: int) -> int | None:
        """Returns `own`, this node's time, or the majority's time if they disagree; None without a majority."""
        now = self._engine_ms()
        others = self._core.members.other_voters
        clocks = sorted([own, *(self._zeros[peer] + now for peer in others if peer in self._zeros)])
        majority = (len(others) + 1) // 2 + 1
        if len(clocks) < majority:
            return own  # nodes of release c338fb7 send no clock and use their own
        groups = [clocks[start : start + majority] for start in range(len(clocks) - majority + 1)]
        closest = min(groups, key=lambda group: group[-1] - group[0])
        if closest[-1] - closest[0] > AGREE_MS:
            return None
        return own if closest[-1] - AGREE_MS <= own <= closest[0] + AGREE_MS else closest[majority // 2]

    def _compare(self) -> None:
        own = self._wall_ms()
        now = self._engine_ms()
        agreed = self._agreed_ms(own)
        right = own if agreed is None else agreed
        self.error_ms = own - right
        self.wrong_peers = {peer for peer, zero in self._zeros.items() if abs(zero + now - right) > AGREE_MS}
        if agreed is None:
            problem = "no majority of the voters' clocks agrees, so scheduled actions may run late"
        elif agreed != own:
            way = "ahead of" if own > agreed else "behind"
            problem = f"this node's clock is {abs(own - agreed) // 1000} s {way} those of most voters"
        else:
            problem = ""
        if bool(problem) != bool(self.problem):
            self._core.report("consensus.clock_wrong" if problem else "consensus.clock_right", problem=problem)
        self.problem = problem
