"""Writes the ledger's changes to this node's segment in the backup folder, every two seconds.

One loop cuts frames and another writes them, so a folder that fails or hangs costs only a bounded buffer. Nodes do
not coordinate: their frames overlap. A change counts as written once a backup and the segments of any nodes reach
it without a gap. If they do not reach this node's next frame, the schedule makes a full backup.
"""

import asyncio
from collections.abc import Callable

import structlog

from qkms.branches import Branch
from qkms.positions import Position
from qkms.sentences import Text, add_cause
from qkms_node.errors import QkmsError
from qkms_node.service.backups.branching import Branching
from qkms_node.service.backups.buffer import FrameBuffer, Waiting
from qkms_node.service.backups.capture import Backup
from qkms_node.service.backups.segment_folder import OpenSegment, SegmentFolder
from qkms_node.service.backups.series import Lineage, read_lineage
from qkms_node.service.detached import run_detached
from qkms_node.service.folder_identity import describe_failure
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore

log = structlog.get_logger(__name__)

PERIOD_S = 2.0
PROMISE_S = 10.0
SEGMENT_S = 3600.0
"""A node begins a new segment after this time, or the interval of its backups, so that retention can delete it."""


class ContinuousBackup:
    """This node's segments. `gaps` counts the times that a full backup became necessary."""

    def __init__(
        self,
        folder: SegmentFolder,
        branching: Branching,
        store: LedgerStore,
        roots: RootStore,
        backup: Backup,
        interval_s: float,
        clock_s: Callable[[], float],
    ) -> None:
        self._folder = folder
        self._branching = branching
        self._branch = Branch(())
        self._store = store
        self._roots = roots
        self._backup = backup
        self._segment_s = min(SEGMENT_S, interval_s)
        self._clock_s = clock_s
        with store.view() as state:
            self._buffer = FrameBuffer(state, clock_s())
        self._is_cut = asyncio.Event()
        self._writing = asyncio.Lock()
        self._open: OpenSegment | None = None
        self._opened_s = 0.0
        self._reach: tuple[Lineage, Position] | None = None
        self._gap: Lineage | None = None
        self._error = self._refusal = ""
        self.gaps = 0

    @property
    def unwritten_s(self) -> float:
        """The age of the oldest change that a restore from the folder would lack; 0 if there is none."""
        since_s = self._buffer.unwritten_since_s
        return 0.0 if since_s is None else self._clock_s() - since_s

    @property
    def buffered_bytes(self) -> int:
        """The memory that changes take while they wait."""
        with self._store.view() as state:
            return self._buffer.size + state.changes.size

    @property
    def failure(self) -> str:
        """Why changes do not reach the folder in time; empty if they do."""
        if self._error or self.unwritten_s <= PROMISE_S:
            return self._error
        why = (
            "they wait for a full backup"
            if self._gap
            else Text("it is too slow", "check the disk of [backup] dir")
        )
        return add_cause("changes do not reach the backup folder", self._refusal or why)

    async def cut(self) -> None:
        """Runs forever."""
        while True:
            self._cut()
            await asyncio.sleep(PERIOD_S)

    async def write(self) -> None:
        """Runs forever."""
        while True:
            await self._is_cut.wait()
            self._is_cut.clear()
            held = len(self._buffer.waiting)
            is_marked = await self._branching.wait_for_mark()
            await self._write_waiting(None if is_marked else held)

    async def flush(self) -> None:
        """Writes the changes up to now, or sets `failure`."""
        self._cut()
        await self._write_waiting()

    def lacks_changes(self, before_s: float) -> bool:
        """Whether a restore from the folder would lack a change from before this time."""
        since_s = self._buffer.unwritten_since_s
        return bool(self._buffer.lineage.series.recovery_set) and since_s is not None and since_s < before_s

    @property
    def awaits_backup(self) -> bool:
        """Whether this node's frames are written, but continue no full backup yet."""
        return self._gap is not None and not (self._error or self._refusal)

    async def find_gap(self) -> bool:
        """Reads the folder, and returns whether it needs a full backup. Raises OSError."""
        self._cut()
        return await self._measure_folder()

    def _cut(self) -> None:
        with self._store.view() as state:
            self._buffer.cut(state, self._clock_s())
        if self._roots.sealed:
            self._open = None
        self._is_cut.set()

    async def _write_waiting(self, limit: int | None = None) -> None:
        """Writes the waiting frames, or only the oldest `limit` of them."""
        async with self._writing:
            if (branch := self._branching.own) != self._branch:
                # The branch has changed. Begin a new segment, because its header must have every mark of its
                # frames. Measure the folder again, because files that seemed to be of this branch may not be.
                self._branch = branch
                self._open = None
                self._reach = None
            failure = ""
            try:
                await self._append(list(self._buffer.waiting)[:limit])
                if self._buffer.unwritten_since_s is not None and self._buffer.lineage.series.recovery_set:
                    await self._confirm()
            except OSError as error:
                why = describe_failure(error, self._folder.path, "[backup] dir")
                failure = add_cause("changes do not reach the backup folder", why)
                self._reach = None
            if failure and failure != self._error:
                log.error("backup.failed", reason=failure)
            self._error = failure

    async def _append(self, frames: list[Waiting]) -> None:
        buffer = self._buffer
        self._refusal = ""
        if not frames:
            return
        start = buffer.start
        try:
            opened = self._take_segment()
        except QkmsError as error:  # another node may be writing to this folder
            self._refusal = error.message
            return
        if opened is None:
            return
        if not await run_detached(self._folder.write, opened, frames):
            self._reach = None
        self._open = opened
        buffer.drop_frames(opened.end)
        if self._reach is not None and self._reach[0] == opened.lineage and self._reach[1].reaches(start):
            self._reach = opened.lineage, max(self._reach[1], opened.end)

    def _take_segment(self) -> OpenSegment | None:
        """Returns the segment for the waiting frames; None if they are of an earlier lineage. Raises QkmsError."""
        buffer = self._buffer
        opened = self._open
        self._open = None
        is_young = self._clock_s() - self._opened_s < self._segment_s
        if opened and is_young and (opened.lineage, opened.end) == (buffer.lineage, buffer.start):
            return opened
        with self._store.view() as state:
            if read_lineage(state) != buffer.lineage:
                return None
            self._opened_s = self._clock_s()
            return OpenSegment(*self._backup.begin_segment(state, buffer.start))

    async def _confirm(self) -> None:
        if self._reach is not None and self._reach[0] == self._buffer.lineage:
            self._buffer.confirm(self._reach[1])
        if self._buffer.unwritten_since_s is not None:
            await self._measure_folder()

    async def _measure_folder(self) -> bool:
        lineage = self._buffer.lineage
        start = self._buffer.start
        branch = self._branching.own
        reach = await run_detached(self._folder.find_reach, lineage, branch)
        if branch != self._branching.own:
            return await self._measure_folder()
        self._reach = None if reach is None else (lineage, reach)
        if reach is not None and lineage == self._buffer.lineage:
            self._buffer.confirm(reach)
        known = self._gap
        self._gap = lineage if reach is None or not reach.reaches(start) else None
        if self._gap not in (None, known):
            self.gaps += 1
            self._store.wake()
        return self._gap is not None
