"""The leader's side of replication: which messages each follower gets, and when.

Fixes the catch-up livelock of PySyncObj (defect C, see `progress`). Acknowledgements of earlier terms (defect L)
are dropped before they reach this module. The library's tick decides when a heartbeat is due and which entries
are committed; this module decides what to send.
"""

from qkms_node.consensus.model.messages import Append, AppendResponse, Commit, SnapshotResponse, TimeoutNow
from qkms_node.consensus.model.replica import Role
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.raft.progress import Mode, Progress
from qkms_node.consensus.raft.proposals import Proposals
from qkms_node.consensus.raft.snapshot_sending import SnapshotSending
from qkms_node.consensus.raft.witness_lag import WitnessLag

CAUGHT_UP_ENTRIES = 64
_NOTICE_HEARTBEATS = 0.125  # wait for entries that can carry the commit index, if no caller awaits it


class Leading:
    """Replication progress of every follower, including learners; empty while this node is not the leader."""

    def __init__(self, core: Core, proposals: Proposals, snapshots: SnapshotSending) -> None:
        self._core = core
        self._proposals = proposals
        self._snapshots = snapshots
        self._followers: list[str] = []
        self._progress: dict[str, Progress] = {}
        self._witness_lag = WitnessLag(core)
        self._transfer: tuple[str | None, float] | None = None
        self.next_announcement = float("inf")  # when `announce` is due if no entries are sent before

    def begin(self, silent_leader: str | None) -> None:
        """Called when this node becomes leader: sends its no-op entry to all followers.

        Most followers have all entries before the no-op, so probing first would waste a round trip. The others
        refuse the entry, and are then probed.

        Every connected follower counts as keeping up at first, so a witness gets the entry only after them
        (`witness_lag`). The exception is `silent_leader`, whose silence has caused this election.
        """
        core = self._core
        self._progress = {peer: Progress(core.last_index, Mode.STREAM) for peer in self._followers}
        self._witness_lag = WitnessLag(core)
        for peer in (core.connected & self._progress.keys()) - {silent_leader}:
            self._progress[peer].answered_at = core.now()
        self.heartbeat()

    def set_followers(self, followers: list[str]) -> None:
        """Sets the members that receive the log, voters and learners alike."""
        self._followers = followers
        if self._core.role is not Role.LEADER:
            return
        for peer in [peer for peer in self._progress if peer not in followers]:
            self._snapshots.stop(peer)
            del self._progress[peer]
        for peer in followers:
            self._progress.setdefault(peer, Progress(self._core.last_index))

    def is_caught_up(self, peer: str) -> bool:
        """True if `peer` is connected and has the log, apart from entries that may be in transit."""
        progress = self._progress.get(peer)
        if progress is None or peer not in self._core.connected or progress.mode is not Mode.STREAM:
            return False
        return progress.match > 0 and progress.match + CAUGHT_UP_ENTRIES >= self._core.commit_index

    def held(self) -> dict[str, int]:
        """The last log index that each follower holds durably; 0 until it is known."""
        return {peer: progress.match for peer, progress in self._progress.items()}

    def end(self) -> None:
        """Called when this node stops leading."""
        self._progress = {}
        self._transfer = None
        self._snapshots.stop_all()

    def peer_changed(self, peer: str) -> None:
        """Called when the connection to `peer` opens or is lost: messages in transit count as lost."""
        progress = self._progress.get(peer)
        if progress is not None:
            progress.restart(progress.match + 1 if progress.match else progress.next)
            self._snapshots.stop(peer)
            self._send(peer, progress, heartbeat=False)

    def heartbeat(self) -> None:
        """Sends a message to every connected follower, so that none starts an election."""
        self._core.heartbeat_sent()
        for peer, progress in self._progress.items():
            self._send(peer, progress, heartbeat=True)

    def replicate(self) -> None:
        """Sends new entries to all followers that can take them."""
        last = self._core.last_index
        for peer, progress in self._progress.items():
            if progress.next <= last or progress.mode is not Mode.STREAM:
                self._send(peer, progress, heartbeat=False)
        self._advance_transfer()

    def flushed(self) -> None:
        """Called after each flush: sends the witnesses what they may get now."""
        if self._progress and self._core.witnesses:
            self._witness_lag.flushed()
            for peer in sorted(self._core.witnesses & self._progress.keys()):
                self._send(peer, self._progress[peer], heartbeat=False)

    def announce(self) -> None:
        """Sends the commit index to followers with waiting callers.

        To the others it travels with the next entries, or on its own after a short delay.
        """
        core = self._core
        self.next_announcement = float("inf")
        committed = core.commit_index
        for peer, progress in self._progress.items():
            if progress.commit_sent >= committed or progress.mode is not Mode.STREAM or peer not in core.connected:
                continue
            due = progress.appended_at + _NOTICE_HEARTBEATS * core.timing.heartbeat_s
            awaited = self._proposals.awaited.get(peer, 0) > progress.commit_sent or core.speaks_to(peer)
            if awaited or core.now() >= due or not core.members.configuration.has(peer):
                progress.commit_sent = committed
                core.send(peer, Commit(core.term, committed))
            else:
                self.next_announcement = min(due, self.next_announcement)

    def on_append_answer(self, peer: str, message: AppendResponse) -> None:
        progress = self._progress.get(peer)
        if progress is None:
            return
        core = self._core
        progress.answered_at = core.now()
        if message.ok:
            sent = progress.next - 1 if peer in core.witnesses else core.last_index
            progress.accepted(message.seq, min(message.index, sent))
            core.acknowledged(peer, progress.match)
        else:
            core.responded(peer)
            if progress.refused(message.seq, message.index) and message.index < progress.match:
                core.report("consensus.follower_lost_log", peer=peer, held=progress.match, holds=message.index)
                progress.match = 0
                core.acknowledged(peer, 0)
        self._send(peer, progress, heartbeat=False)

    def on_snapshot_answer(self, peer: str, message: SnapshotResponse) -> None:
        progress = self._progress.get(peer)
        if progress is None:
            return
        self._core.responded(peer)
        if progress.mode is not Mode.SNAPSHOT:
            return
        if message.installed:
            self._snapshots.stop(peer)
            progress.match = max(progress.match, min(message.index, self._core.commit_index))
            progress.restart(progress.match + 1)
            # The logs match here. During a probe, the postponed snapshot could drop the entries that follow.
            progress.mode = Mode.STREAM
            self._core.acknowledged(peer, progress.match)
        elif not self._snapshots.answered(peer, message):
            progress.restart(progress.next)
        self._send(peer, progress, heartbeat=False)

    @property
    def transferring(self) -> bool:
        """True while new entries are held back for a leadership transfer."""
        return self._transfer is not None and self._core.now() < self._transfer[1]

    def transfer(self, target: str | None, deadline: float) -> None:
        """Hands leadership to `target`, or to the most complete follower, before `deadline`."""
        if self._core.role is Role.LEADER and self._progress:
            self._transfer = target, deadline
            self._advance_transfer()

    def _advance_transfer(self) -> None:
        if self._transfer is None:
            return
        core = self._core
        target, deadline = self._transfer
        if core.now() >= deadline:
            self._transfer = None
            return
        able = core.connected & set(core.members.other_voters) & set(self._progress)
        ready = [peer for peer in able if self._progress[peer].match == core.last_index]
        successor = target or min(set(ready) - core.no_successors - core.witnesses, default=None)
        if successor in ready:
            core.send(successor, TimeoutNow(core.term))

    def _send(self, peer: str, progress: Progress, *, heartbeat: bool) -> None:
        core = self._core
        if peer not in core.connected:
            return
        if progress.mode is not Mode.SNAPSHOT and progress.next <= self._snapshots.covered_index:
            progress.mode = Mode.SNAPSHOT
        if progress.mode is Mode.SNAPSHOT:
            self._snapshots.send(peer)
            if heartbeat:
                # The follower lacks this entry, so the message only serves as a heartbeat.
                self._append(peer, progress, self._snapshots.covered_index, 0)
        elif progress.mode is Mode.PROBE:
            if heartbeat or not progress.probing:
                progress.probed(self._append(peer, progress, progress.next - 1, 0))
        else:
            self._stream(peer, progress, heartbeat=heartbeat)

    def _stream(self, peer: str, progress: Progress, *, heartbeat: bool) -> None:
        core = self._core
        limits = self._core.limits
        silent = True
        last = self._witness_lag.find_limit(self._progress) if peer in core.witnesses else core.last_index
        while progress.next <= last and progress.has_room(limits.window_bytes, limits.window_messages):
            self._append(peer, progress, progress.next - 1, last)
            silent = False
        if silent and heartbeat:
            self._append(peer, progress, progress.next - 1, 0)

    def _append(self, peer: str, progress: Progress, prev_index: int, last: int) -> int:
        """Sends one Append, and returns its sequence number.

        It has the entries after `prev_index` and up to `last`, as far as they fit. If `last` is 0, it has none.
        """
        core = self._core
        prev_term = core.term_at(prev_index)
        assert prev_term is not None
        entries = core.entries(prev_index + 1, last, core.limits.append_bytes) if last else []
        seq = progress.number()
        if entries:
            progress.sent(seq, entries[-1][1], sum(len(entry[0]) for entry in entries))
        progress.commit_sent = core.commit_index
        progress.appended_at = core.now()
        core.send(peer, Append(core.term, seq, prev_index, prev_term, core.commit_index, entries))
        return seq
