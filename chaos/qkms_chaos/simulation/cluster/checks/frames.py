"""Cuts frames at every node, at random moments, and merges some of them into a backup's ledger."""

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_node.ledger.backups import frames
from qkms_node.ledger.state import OMITTED, State
from qkms_node.ledger.store.snapshot import SCALARS, TABLES, restore, snapshot
from qkms_node.service.ledger.store import LedgerStore

LIMIT_BYTES = 100_000
CUT_CHANCE = 0.1
SKIP_CHANCE = 0.1
_COMPARED = (*SCALARS, "time_ms", "index", "due", "audit", *(name for name in TABLES if name != OMITTED))


class Frames:
    """Checks the invariant `frames-merge`, except at nodes that cut frames themselves for a backup folder."""

    def __init__(self, cluster: Cluster) -> None:
        self._runtime = cluster.runtime
        self._truth = cluster.truth
        self._rng = cluster.runtime.make_rng("frames")
        self._merged = State()
        self._log = (-1, 0)
        apply = LedgerStore.apply

        def watch(store: LedgerStore, index: int, time_ms: int, command: bytes) -> bytes:
            outcome = apply(store, index, time_ms, command)
            if self._runtime.current.name in cluster.transport.unobserved:
                return outcome
            with store.view() as state:
                if not state.changes.limit:
                    frames.begin_frame(state, LIMIT_BYTES)
                elif state.changes.limit == LIMIT_BYTES and self._rng.random() < CUT_CHANCE:
                    self._cut(state)
            return outcome

        cluster.runtime.patch(LedgerStore, "apply", watch)

    def _cut(self, state: State) -> None:
        frame = frames.cut_frame(state)
        position = frames.read_position(self._merged)
        log = self._truth.lost_logs, state.history_id
        if frame is None or self._rng.random() < SKIP_CHANCE or log < self._log:
            return
        if log > self._log or not position.reaches(frame.start):
            self._merged = restore(snapshot(state))
            self._log = log
            self._merged.command_number = state.command_number
            frames.drop_omitted(self._merged)
        elif position[:2] < frame.end[:2]:
            self._merge(frame, state)
            if position[:2] > frame.start[:2]:
                self._runtime.reach("overlapping frames are merged")

    def _merge(self, frame: frames.Frame, state: State) -> None:
        try:
            frames.merge_frame(self._merged, frame)
        except frames.FrameRejected as error:
            self._runtime.breach("frames-merge", f"the frame up to entry {frame.end.index} is rejected: {error}")
        else:
            if differing := [name for name in _COMPARED if getattr(self._merged, name) != getattr(state, name)]:
                self._runtime.breach("frames-merge", f"after entry {frame.end.index}, {differing} differ")
