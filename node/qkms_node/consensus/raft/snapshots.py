"""Takes, loads and installs snapshots, and trims the log behind them.

Fixes defects of PySyncObj: a restart between dump and trim clears the whole journal (B), a snapshot chunk
advances the commit index (A), load errors are swallowed by a bare except (O), and a fork pickles the whole
object (P). A snapshot is durable under its name before the log is trimmed; on load, the log keeps every entry
that the snapshot does not cover.

Slow work runs in another thread, one job at a time: writing a snapshot from chunks fixed at the call, storing a
received part, verifying and restoring a complete file next to the current state, and freeing the replaced state.
The tick thread only swaps states, so a member keeps answering its leader. A chunk that arrives during a job is
not answered; the leader sends it again.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from qkms_node.consensus.journal.segments import JournalDamaged
from qkms_node.consensus.model.files import DiskFault
from qkms_node.consensus.model.messages import SnapshotChunk, SnapshotResponse
from qkms_node.consensus.model.replica import Install, StateMachine
from qkms_node.consensus.raft.application import Application
from qkms_node.consensus.raft.core import Core
from qkms_node.consensus.raft.proposals import Proposals
from qkms_node.consensus.raft.snapshot_sending import SnapshotSending
from qkms_node.consensus.snapshot.snapshot_file import Meta, SnapshotFile, SnapshotReader
from qkms_node.consensus.snapshot.snapshot_store import Offer, SnapshotStore

SHARE = 0.1  # next snapshot only after this much log, relative to the size of the last one

Pause = Callable[[], None]


class Background(Protocol):
    """Runs slow work outside the tick thread."""

    def __call__[T](self, work: Callable[[Pause], T], done: Callable[[T | BaseException], None]) -> None:
        """Runs `work` elsewhere, then passes its result or exception to `done` on the tick thread.

        `work` gets a pause function and must call it after each small step, so that it never holds the
        interpreter for long.
        """
        ...


class Snapshots:
    """Takes, loads and installs snapshots. The time spent on the tick thread does not grow with the state."""

    def __init__(
        self,
        core: Core,
        store: SnapshotStore,
        machine: StateMachine,
        application: Application,
        proposals: Proposals,
        sending: SnapshotSending,
        background: Background,
        cluster_id: str,
    ) -> None:
        self._core = core
        self._store = store
        self._machine = machine
        self._application = application
        self._proposals = proposals
        self._sending = sending
        self._background = background
        self._cluster_id = cluster_id
        self._busy = False
        self._is_requested = False
        self._failed: BaseException | None = None

    @property
    def busy(self) -> bool:
        """True while a job is running."""
        return self._busy

    def load(self) -> None:
        """Restores the newest snapshot and connects it to the log. Raises SnapshotDamaged, JournalDamaged."""
        core = self._core
        journal = self._core.journal
        reader = self._store.open_newest()
        if reader is None:
            if core.base_index > 1:
                raise JournalDamaged(
                    journal.folder, 0, f"it begins after entry {core.base_index}, but there is no snapshot"
                )
            return
        file, install = self._restore(reader, lambda: None)
        self._put_in_place(file, install)
        self._store.remove_older()
        index = file.meta.index
        term = file.meta.term
        if core.base_index > index:
            raise JournalDamaged(
                journal.folder, 0, f"it begins after entry {core.base_index}, the newest snapshot ends at {index}"
            )
        if core.term_at(index) != term:
            core.reset(index, term)
        core.commit_to(index)

    def request(self, index: int) -> None:
        """Makes the next step take a snapshot, unless the newest one covers the applied entry `index`."""
        newest = self._store.newest
        self._is_requested = not self._busy and (newest is None or newest.meta.index < index)

    def step(self) -> None:
        """Takes a snapshot if one is due or requested. Re-raises the error of a failed job."""
        if self._failed is not None:
            raise self._failed
        if self._busy or not (self._is_requested or self._is_due()):
            return
        self._is_requested = False
        core = self._core
        application = self._application
        index = core.applied_index
        term = core.term_at(index)
        assert term is not None
        meta = Meta(
            cluster_id=self._cluster_id,
            index=index,
            term=term,
            time_ms=application.time_ms,
            configuration=core.members.log.at(index),
        )
        chunks = self._machine.snapshot()
        application.entries_since_snapshot = application.bytes_since_snapshot = 0
        self._run(lambda pause: self._store.write(meta, _paced(chunks, pause)), self._written)

    def _is_due(self) -> bool:
        limits = self._core.limits
        entries = self._application.entries_since_snapshot
        size = self._application.bytes_since_snapshot
        # A follower that is receiving a snapshot needs the log behind it, or it must start again with the next
        # one. So wait for it at least while that log is cheaper to send than a snapshot, but not forever.
        share = 1 if self._sending.active else SHARE
        if self._store.newest is not None and size < self._store.newest.size * share:
            return False  # otherwise small changes would cause a large state to be rewritten
        growth = max(entries / limits.snapshot_after_entries, size / limits.snapshot_after_bytes)
        return growth >= (4 if self._sending.active else 1)

    def on_chunk(self, peer: str, message: SnapshotChunk) -> None:
        """Takes a part of the leader's snapshot; installs the snapshot when complete and newer than this state."""
        core = self._core
        if message.index <= core.applied_index:
            self._answer(peer, message.index, message.size, installed=True)
            return
        if self._busy:
            return
        offer = Offer(message.index, message.index_term, message.size, message.digest)
        self._run(
            lambda _: self._store.receive(offer, message.offset, message.data),
            lambda held: self._received(peer, offer, held),
        )

    def _received(self, peer: str, offer: Offer, held: int | BaseException) -> None:
        if isinstance(held, BaseException):
            self._failed = held
        elif held < offer.size:
            self._busy = False
            self._answer(peer, offer.index, held, installed=False)
        else:
            self._core.report("consensus.snapshot_arrived", peer=peer, index=offer.index, size=offer.size)
            self._run(self._take_in, lambda result: self._taken_in(peer, offer, result))

    def _take_in(self, pause: Pause) -> tuple[SnapshotFile, Install] | None:
        """Verifies, renames and restores a received file; None if it is damaged."""
        reader = self._store.complete()
        return None if reader is None else self._restore(reader, pause)

    def _restore(self, reader: SnapshotReader, pause: Pause) -> tuple[SnapshotFile, Install]:
        try:
            install = self._machine.restore(_paced(reader.chunks(), pause))
            return reader.finish(), install
        finally:
            reader.close()

    def _taken_in(
        self, peer: str, offer: Offer, result: tuple[SnapshotFile, Install] | BaseException | None
    ) -> None:
        core = self._core
        if isinstance(result, BaseException):
            self._failed = result
            return
        if result is None:
            self._busy = False
            core.report("consensus.snapshot_rejected", peer=peer, index=offer.index)
            self._answer(peer, offer.index, offer.size, installed=False)
            return
        file, install = result
        if file.meta.index > core.applied_index:
            self._tidy_up(self._install(file, install))
            core.report("consensus.snapshot_installed", peer=peer, index=offer.index)
        else:  # the log has advanced past the snapshot in the meantime
            self._store.adopt(file)
            self._tidy_up(())
        self._answer(peer, offer.index, offer.size, installed=True)

    def _install(self, file: SnapshotFile, install: Install) -> Iterable[object]:
        core = self._core
        meta = file.meta
        replaced = self._put_in_place(file, install)
        if core.term_at(meta.index) != meta.term:
            core.reset(meta.index, meta.term)
        core.commit_to(meta.index)
        self._proposals.covered(meta.index)
        return replaced

    def _put_in_place(self, file: SnapshotFile, install: Install) -> Iterable[object]:
        replaced = install()
        self._store.adopt(file)
        self._is_requested = False
        self._application.time_ms = file.meta.time_ms
        self._application.entries_since_snapshot = self._application.bytes_since_snapshot = 0
        self._core.applied(file.meta.index)
        self._core.members.covered(file.meta.index, file.meta.configuration)
        return replaced

    def _answer(self, peer: str, index: int, offset: int, *, installed: bool) -> None:
        self._core.send(peer, SnapshotResponse(self._core.term, index, offset, installed))

    def _written(self, result: SnapshotFile | BaseException) -> None:
        core = self._core
        if isinstance(result, DiskFault):
            # No file has the snapshot's name and the log is still complete, so the next one may succeed.
            self._busy = False
            core.report("consensus.snapshot_failed", problem=str(result))
            return
        if isinstance(result, BaseException):
            self._failed = result
            return
        self._store.adopt(result)
        core.report("consensus.snapshot_taken", index=result.meta.index, size=result.size)
        last_dropped = min(result.meta.index, core.applied_index - core.limits.keep_entries)
        if last_dropped > core.base_index:
            core.journal.deleteEntriesTo(last_dropped - core.base_index)
            core.members.log.forget(last_dropped)
        self._tidy_up(())

    def _tidy_up(self, replaced: Iterable[object]) -> None:
        """Removes older files and frees a replaced state, in the background because both can take long."""

        def tidy_up(pause: Pause) -> None:
            self._store.remove_older()
            for _ in replaced:
                pause()

        self._run(tidy_up, self._tidied_up)

    def _tidied_up(self, result: BaseException | None) -> None:
        self._busy = False
        self._failed = result

    def _run[T](self, work: Callable[[Pause], T], done: Callable[[T | BaseException], None]) -> None:
        self._busy = True
        self._background(work, done)


def _paced(chunks: Iterable[bytes], pause: Pause) -> Iterator[bytes]:
    for chunk in chunks:
        yield chunk
        pause()
