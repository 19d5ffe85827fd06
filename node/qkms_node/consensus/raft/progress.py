"""A leader's knowledge of one follower's log, and the rules for sending to it. Pure.

Fixes a livelock of PySyncObj (defect C): each mismatch makes it resend the whole tail in batches, and every
batch causes another mismatch. Here one position is probed at a time until the logs match, and answers about
earlier positions are ignored. Only then are entries sent ahead, within a window. The acknowledged index never
decreases within a term.
"""

import enum
from collections import deque

FIRST_INDEX = 1
"""The index of the placeholder with which every log begins.

All logs match at this index, so the leader never probes below it, whatever a follower claims.
"""


class Mode(enum.Enum):
    """PROBE: finding where the logs match. STREAM: sending ahead. SNAPSHOT: the log starts too late."""

    PROBE = 1
    STREAM = 2
    SNAPSHOT = 3


class Progress:
    """What the leader knows about one follower's log.

    Attributes:
        match: The last entry that the follower is known to hold durably.
        next: The first entry that has not been sent yet.
        appended_at: When the last Append was sent.
    """

    def __init__(self, next_index: int, mode: Mode = Mode.PROBE) -> None:
        self.mode = mode
        self.match = 0
        self.next = next_index
        self.commit_sent = 0
        self.appended_at = float("-inf")
        self.answered_at = float("-inf")
        self._seq = 0
        self._probe: int | None = None  # the first probe of the current position
        self._sent: deque[tuple[int, int]] = deque()  # (seq, bytes) of unanswered messages
        self._sent_bytes = 0

    def number(self) -> int:
        """Returns the sequence number for the next message."""
        self._seq += 1
        return self._seq

    @property
    def probing(self) -> bool:
        """True while a probe is unanswered."""
        return self._probe is not None

    def probed(self, seq: int) -> None:
        """Records that a probe was sent with this sequence number.

        Each heartbeat repeats the probe, and a distant follower's answer may arrive only after the next one was
        sent. So only the first number at this position is kept, and an answer to any probe since then counts.
        """
        if self._probe is None:
            self._probe = seq

    def _is_current(self, seq: int) -> bool:
        return self._probe is not None and seq >= self._probe

    def has_room(self, max_bytes: int, max_messages: int) -> bool:
        """True if the window allows another message."""
        return self._sent_bytes < max_bytes and len(self._sent) < max_messages

    def sent(self, seq: int, last_index: int, size: int) -> None:
        """Records that entries up to `last_index` are in transit."""
        self.next = last_index + 1
        self._sent.append((seq, size))
        self._sent_bytes += size

    def accepted(self, seq: int, index: int) -> None:
        """Records that the follower holds the log durably up to `index`."""
        self.match = max(self.match, index)
        while self._sent and self._sent[0][0] <= seq:
            self._sent_bytes -= self._sent.popleft()[1]
        if self.mode is Mode.PROBE and self._is_current(seq):
            self.mode = Mode.STREAM
            self._probe = None
            self.next = max(self.match, FIRST_INDEX) + 1

    def refused(self, seq: int, index: int) -> bool:
        """Records a mismatch; `index` is the follower's suggestion where to retry. False: outdated answer."""
        if self.mode is Mode.SNAPSHOT or (self.mode is Mode.PROBE and not self._is_current(seq)):
            return False
        self.restart(max(FIRST_INDEX + 1, min(index + 1, self.next - 1)))
        return True

    def restart(self, next_index: int) -> None:
        """Returns to probing, at `next_index`."""
        self.mode = Mode.PROBE
        self.next = next_index
        self._probe = None
        self._sent.clear()
        self._sent_bytes = 0
