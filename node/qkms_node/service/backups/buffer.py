"""Holds the ledger's changes until they are in the backup folder, in bounded memory. No IO."""

from collections import deque
from dataclasses import dataclass

from qkms.positions import Position
from qkms_node.ledger.backups.frames import Frame, begin_frame, cut_frame, read_position
from qkms_node.ledger.keys.internal import count_keys
from qkms_node.ledger.state import State
from qkms_node.service.backups.series import Lineage, read_lineage

CHANGES_BYTES = 16 * 1020 * 1024
"""Limit of the rows that wait for the next frame."""
FRAMES_BYTES = 24 * 1024 * 1024
"""Limit of the frames that wait for the folder. A write that hangs may hold as many again."""
_FRAME_OVERHEAD_BYTES = 1024
_MAX_MARKS = 1_000


@dataclass(frozen=True)
class Waiting:
    """A frame, with the ledger's revision and number of keys at its end."""

    frame: Frame
    revision: int
    key_count: int


class FrameBuffer:
    """Collects the ledger's changes as frames, until they have been written to the backup folder.

    `waiting` holds consecutive frames, all of the same `lineage`. Frames that exceed the memory limit are dropped,
    which leaves a gap in the segments.
    """

    def __init__(self, state: State, now_s: float) -> None:
        begin_frame(state, CHANGES_BYTES)
        self.lineage: Lineage = read_lineage(state)
        self.waiting: deque[Waiting] = deque()
        self.size = 0
        """The memory that the frames take."""
        self._end = read_position(state)
        self._cut_s = now_s
        # Each mark is a position and a time. The changes up to that position are not known to be in the folder,
        # and none of them is older than that time.
        self._marks = deque([(self._end, now_s)])

    @property
    def start(self) -> Position:
        """The position that the folder must reach for the next frame to continue it."""
        return self.waiting[0].frame.start if self.waiting else self._end

    @property
    def unwritten_since_s(self) -> float | None:
        """A time that is no later than the oldest change that the folder lacks; None if it lacks none."""
        return self._marks[0][1] if self._marks else None

    def cut(self, state: State, now_s: float) -> None:
        """Takes the changes since the last call."""
        frame = cut_frame(state)
        lineage = read_lineage(state)
        end = state.changes.start
        assert end is not None
        if not self.lineage.series.recovery_set and lineage.series.recovery_set:
            self._marks.clear()  # backups begin now
        if end != self._end:
            self._marks.append((end, self._marks.pop()[1] if len(self._marks) == _MAX_MARKS else self._cut_s))
            if frame is None or frame.start != self._end or lineage != self.lineage or not self._fits(frame):
                self.waiting.clear()
                self.size = 0
        if frame is not None and lineage.series.recovery_set and self._fits(frame):
            self.waiting.append(Waiting(frame, state.revision, count_keys(state)))
            self.size += _measure(frame)
        self.lineage = lineage
        self._end = end
        self._cut_s = now_s

    def drop_frames(self, written: Position) -> None:
        """Drops the frames up to a position."""
        while self.waiting and written.reaches(self.waiting[0].frame.end):
            self.size -= _measure(self.waiting.popleft().frame)

    def confirm(self, reach: Position) -> None:
        """Notes that a restore from the folder would reach this position."""
        self.drop_frames(reach)
        while self._marks and reach.reaches(self._marks[0][0]):
            self._marks.popleft()

    def _fits(self, frame: Frame) -> bool:
        return self.size + _measure(frame) <= FRAMES_BYTES


def _measure(frame: Frame) -> int:
    return len(frame.content) + _FRAME_OVERHEAD_BYTES
