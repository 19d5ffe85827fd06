"""Makes a backup whenever the folder lacks a recent, intact one, and then deletes the oldest.

Each node decides by what it sees in its folder. So nodes that share a folder make one backup between them, nodes
with their own folders make one each, and a restart changes nothing. If two race, there is one backup more.
An extra backup is due when segments cannot continue the last one: after a gap, or under a new root or recovery
key. One is also due when a later history or a clone's branch appears in the folder: it shows a restore that this
cluster went on.
"""

import asyncio
import math
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import structlog

from qkms.branches import Mark, Place
from qkms.findings import Report
from qkms.plurals import count_of
from qkms.sentences import Text, add_cause
from qkms_node.config.backup import BackupSection
from qkms_node.config.node import Config
from qkms_node.errors import QkmsError
from qkms_node.pki.tls_files import TlsFilesInvalid
from qkms_node.service.backups.audit_copy import AuditCopy
from qkms_node.service.backups.branching import Branching
from qkms_node.service.backups.capture import NO_RECOVERY_KEY, Backup, Capture
from qkms_node.service.backups.continuous import ContinuousBackup
from qkms_node.service.backups.folder import BackupFolder, Stored
from qkms_node.service.backups.retention import list_expired, list_overdue
from qkms_node.service.backups.segment_folder import SegmentFolder
from qkms_node.service.backups.series import Lineage, Series, list_own_series, read_lineage, read_series
from qkms_node.service.cluster.members import Members
from qkms_node.service.detached import run_detached
from qkms_node.service.folder_identity import FolderUnknown, describe_error
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.restore.gate import RestoreGate
from qkms_node.service.root_store.roots import RootStore

log = structlog.get_logger(__name__)

POLL_S = 60.0
"""How often the folder is read while no backup is due, and how long a failed write waits."""
RETRY_S = 2.0
STAGGER_S = 2.0
"""Each node waits this much longer than the one before it, which may share its folder."""
MAX_STAGGER_S = 6.0
"""The longest such wait in a larger cluster. After a gap, changes wait for the backup, and PROMISE_S must hold."""
GRACE_MS = 15_000
"""An election, a restore or a root rotation delays a backup. That is no failure until it has lasted this long."""
GAP_PAUSE_S = 10.0
"""Gaps that keep recurring cause a backup only this often."""
CLOCK_SKEW_MS = 300_000
TIDY_S = 10.0
"""How often small files are joined."""
CLONE_WAIT_S = 600.0
"""A node that has started may be a clone, and an idle production shows itself only after it has seen the clone's
files. So the files from before a start stay for this long after the node's first backup."""
FEW_BACKUPS = 4
"""The status warns once the folder has room for only this many more full backups."""
_FLUSH_POLL_S = 0.02


class BackupSchedule:
    """Runs the scheduled backups of this node, its segments, and its copy of the audit log in the same folder."""

    def __init__(
        self,
        config: Config,
        section: BackupSection,
        members: Members,
        store: LedgerStore,
        roots: RootStore,
        freshness: Freshness,
        proposer: Proposer,
        backup: Backup,
        now_ms: Callable[[], int],
        clock_s: Callable[[], float],
    ) -> None:
        self._section = section
        self.interval_ms = section.interval_ms
        self._node_id = config.node.id
        self._principal = f"spiffe://{config.tls.trust_domain}/node/{config.node.id}"
        self._members = members
        self._store = store
        self._roots = roots
        self._freshness = freshness
        self._backup = backup
        self._gate = RestoreGate(config, store)
        self._now_ms = now_ms
        self._folder = BackupFolder(section.dir, config.cluster.id, config.node)
        self._segments = SegmentFolder(self._folder, config.cluster.id, config.node.id)
        self.branching = Branching(self._folder, self._segments, store, freshness, proposer, now_ms)
        self._audit = AuditCopy(config, self._folder, self.branching, store)
        self.continuous = ContinuousBackup(
            self._segments, self.branching, store, roots, backup, self.interval_ms / 1000, clock_s
        )
        self._clock_s = clock_s
        self._start_s = clock_s()
        self._wait_end_s = math.inf
        self._postponed: Stored | None = None
        """The backup whose retention must be repeated after CLONE_WAIT_S."""
        self._last_extra: tuple[Lineage | None, float] = None, 0.0
        self._unreported: Capture | None = None
        self._delayed_ms = 0
        self._rival = self._outlived = 0
        """The id of a later history in the folder, and of the last one after which this node made a backup."""
        self._failure = self._undeleted = self._unjoined = ""
        self._fitting: int | None = None

    @property
    def failure(self) -> str:
        """Why backups, segments, their retention or the copy of the audit log fail; empty if they work."""
        return self._failure or self._undeleted or self.continuous.failure or self._audit.failure or self._unjoined

    def list_notices(self) -> list[Report]:
        """Warns before the folder is full. Once backups fail, `failure` says so instead."""
        if self._fitting is None or self._fitting > FEW_BACKUPS or self.failure:
            return []
        room = f"room for only {count_of(self._fitting, 'more full backup')}"
        room = room if self._fitting else "no room for another full backup"
        return [Report("backup-space", f"the backup folder {self._section.dir} has {room}")]

    def list_loops(self) -> dict[str, Callable[[], Coroutine[Any, Any, None]]]:
        """Returns the loops to run until the node stops, by name."""
        loops = {"backups": self._run, "frames": self.continuous.cut, "segments": self.continuous.write}
        loops["backup folder"] = self._tidy
        loops["branch mark"] = self.branching.mark_start
        return loops | ({"audit copy": self._audit.run} if self._section.copy_audit else {})

    async def flush(self, limit_s: float) -> None:
        """Gives the changes so far up to `limit_s` to reach the folder. The loops must still run."""
        began_s = self._clock_s()

        async def write_changes() -> None:
            await self.continuous.flush()
            while self.continuous.lacks_changes(began_s):
                if self._failure or not self.continuous.awaits_backup:
                    return
                await asyncio.sleep(_FLUSH_POLL_S)

        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await asyncio.gather(write_changes(), *([self._audit.flush()] if self._section.copy_audit else []))
        if self.continuous.lacks_changes(began_s):
            reason = self.failure or "the folder or the next full backup took too long"
            log.error("backup.not_flushed", reason=reason, unwritten_s=round(self.continuous.unwritten_s))

    async def _tidy(self) -> None:
        while True:
            await asyncio.sleep(TIDY_S)
            with self._store.view() as state:
                own = list_own_series(state)
                history = state.history_id
            failure = ""
            try:
                newest, self._fitting = await run_detached(self._inspect_folder)
                if own and newest > max(history, self._rival):
                    log.warning("backup.folder_shared", history=newest, folder=str(self._section.dir))
                    self._rival = newest
                    self._store.wake()
                await self.branching.survey(with_new_files=False)
                may_be_clone = self._clock_s() - self._start_s < CLONE_WAIT_S
                is_forked = may_be_clone or bool(self.branching.list_others())
                for files in (self._segments, self._audit):
                    await run_detached(partial(files.compact, own, self._clock_s(), is_forked=is_forked))
            except QkmsError as error:  # only the quorum knows whose files these are
                log.info("backup.folder_not_compared", code=error.code)
            except OSError as error:
                failure = add_cause("the backup folder is not compacted", self._folder.describe_failure(error))
            if failure and failure != self._unjoined:
                log.error("backup.failed", reason=failure)
            self._unjoined = failure

    def _inspect_folder(self) -> tuple[int, int | None]:
        """Returns the newest history in the folder, and how many more backups fit. Blocks."""
        return self._segments.find_newest_history(), self._folder.count_fitting()

    async def _run(self) -> None:
        while True:
            series = self._read_series()
            news = self._read_news()
            pause_s = RETRY_S
            failure = ""
            try:
                pause_s = await self._step(series)
                failure = await self._explain_emptied()
                self._delayed_ms = 0
            except QkmsError as error:
                self._delayed_ms = self._delayed_ms or self._now_ms()
                is_lasting = error.code == "RECOVERY_CONFLICT" or self._now_ms() - self._delayed_ms >= GRACE_MS
                failure = f"no backup is made, because {error.message}" if is_lasting else self._failure
            except TlsFilesInvalid as error:
                failure = add_cause("no backup is made, because it cannot be signed", str(error))
            except OSError as error:
                failure = add_cause("backups fail", self._folder.describe_failure(error))
                if not isinstance(error, FileNotFoundError | FileExistsError | PermissionError | FolderUnknown):
                    pause_s = min(POLL_S, self.interval_ms / 1000)
            except Exception:
                self._failure = Text("backups fail with an internal error", "see the log of this node")
                await asyncio.sleep(POLL_S)
                raise
            if failure and failure != self._failure:
                log.error("backup.failed", reason=failure)
            self._failure = failure
            await self._pause(series, news, pause_s)

    async def _step(self, series: Series) -> float:
        """Makes a backup if one is due. Returns the seconds until the next step."""
        if self._unreported is not None and await self._backup.report(self._principal, self._unreported):
            self._unreported = None
        if (left_s := min(await self._find_time_left(series))) > 0:
            if self._postponed is not None and self._clock_s() >= self._wait_end_s:
                await self._apply_retention(self._postponed)
            return min(left_s, POLL_S)
        await asyncio.sleep(self._find_stagger_s())
        await self._freshness.ensure(LINEARIZABLE)
        await self.branching.wait_for_mark()
        if self._read_series() != series:
            return 0
        if not series.recovery_set:
            reason = "the cluster awaits its restore" if self._gate.is_closed else NO_RECOVERY_KEY
            raise QkmsError("RECOVERY_CONFLICT", reason)
        if await run_detached(self._folder.is_another_writing):
            return RETRY_S
        regular_s, extra_s = await self._find_time_left(series)
        if min(regular_s, extra_s) > 0:
            return RETRY_S
        rival = self._rival
        made = await self._make(is_extra=regular_s > 0)
        self._outlived = rival
        self._wait_end_s = min(self._wait_end_s, self._clock_s() + CLONE_WAIT_S)
        await self._apply_retention(made)
        return 0

    async def _apply_retention(self, made: Stored) -> None:
        is_waiting = self._clock_s() < self._wait_end_s
        self._postponed = made if is_waiting else None
        try:
            await self.branching.survey(with_new_files=True)
            marks = self.branching.list_marks_since_start() if is_waiting else None
            await run_detached(self._delete_old, made, marks)
        except OSError as error:
            self._undeleted = add_cause("old backups are not deleted", describe_error(error))
            log.error("backup.failed", reason=self._undeleted)
        else:
            self._undeleted = ""

    async def _explain_emptied(self) -> str:
        with self._store.view() as state:
            lineage = read_lineage(state)
        if not await run_detached(self._folder.is_emptied, lineage):
            return ""
        return Text(
            f"full backups keep vanishing from {self._section.dir}, and its segments cannot be restored without "
            "one",
            "let the program that moves or deletes them copy the whole folder instead",
        )

    async def _find_time_left(self, series: Series) -> tuple[float, float]:
        """Returns the seconds until a regular backup is due, and until an extra one is."""
        now_ms = self._now_ms()
        branch = self.branching.own
        all_series = await run_detached(self._list_own_series)

        def is_own(each: Stored) -> bool:
            return each.lineage.series == series and branch.has(each.place)

        def is_after_fork(each: Stored) -> bool:
            return is_own(each) and branch.forks[-1] in each.place.marks

        def is_recent(each: Stored) -> bool:
            is_regular = each.lineage.series in all_series and branch.has(each.place) and not each.is_extra
            return is_regular and -CLOCK_SKEW_MS < now_ms - each.create_ms < self.interval_ms

        def is_after_rival(each: Stored) -> bool:  # the id of a history is its start, in microseconds
            return is_own(each) and each.create_ms * 1000 > self._rival

        newest = await run_detached(next, self._folder.list_intact(is_recent), None)
        if newest is None:
            return 0, 0
        regular_s = (newest.create_ms + self.interval_ms - now_ms) / 1000
        if not is_own(newest) and await run_detached(next, self._folder.list_intact(is_own), None) is None:
            return regular_s, 0
        has_rival = self._rival > max(series.history, self._outlived)
        if has_rival and await run_detached(next, self._folder.list_intact(is_after_rival), None) is None:
            return regular_s, 0
        if branch.forks and await run_detached(next, self._folder.list_intact(is_after_fork), None) is None:
            return regular_s, 0
        if not await self.continuous.find_gap():
            return regular_s, regular_s
        with self._store.view() as state:
            lineage, made_s = self._last_extra
            return regular_s, made_s + GAP_PAUSE_S - self._clock_s() if lineage == read_lineage(state) else 0

    def _list_own_series(self) -> set[Series]:
        """Returns the series that this cluster has written in its current history. Blocks.

        The ledger remembers only the latest recovery keys. A backup to an earlier one is known by its marks.
        """
        with self._store.view() as state:
            remembered = list_own_series(state)
            history = state.history_id
        branch = self.branching.own
        marked = (each for each in self._folder.list_backups() if set(each.place.marks) & set(branch.marks))
        found = {each.lineage.series for each in marked if branch.has(each.place)}
        return remembered | {series for series in found if series.history == history and series.recovery_set}

    async def _make(self, *, is_extra: bool) -> Stored:
        signer = await asyncio.to_thread(self._backup.load_signer)
        capture = self._backup.capture(self._principal, "", is_extra=is_extra)
        cancelled = threading.Event()

        def read_pieces() -> Iterator[bytes]:
            for piece in capture.pieces:
                if cancelled.is_set() or self._roots.sealed:
                    raise QkmsError("SEALED", "this node was sealed or stopped during the backup")
                yield piece

        try:
            sign = partial(capture.sign, signer)
            made = await run_detached(self._folder.write, capture.header, read_pieces(), sign)
        finally:
            cancelled.set()
        log.info("backup.saved", file=str(made.path), bytes=capture.size, sha256=capture.digest.hexdigest())
        self._unreported = None if await self._backup.report(self._principal, capture) else capture
        if is_extra:
            self._last_extra = made.lineage, self._clock_s()
        return made

    def _delete_old(self, made: Stored, marks: tuple[Mark, ...] | None) -> None:
        """Deletes old backups, and the segments and audit records before the oldest backup that stays. Blocks.

        If `marks` are given, a file is deleted only if it has one of these marks, or if it is overdue
        (`list_overdue`).
        """
        own = self._list_own_series()
        branch = self.branching.own
        others = self.branching.list_others()

        def is_unshared(place: Place) -> bool:
            return branch.has(place) and not any(other.has(place) for other in others)

        def is_since_start(place: Place) -> bool:
            return is_unshared(place) and any(mark.id == each.id for mark in marks or () for each in place.marks)

        def list_own(*, is_strict: bool) -> list[Stored]:
            listed = self._folder.list_backups(is_strict=is_strict)
            return [each for each in listed if each.lineage.series in own and branch.has(each.place)]

        def delete(backups: list[Stored], may_delete: Callable[[Place], bool]) -> None:
            expired = list(list_expired(backups, made, self._section.keep, self._folder.is_intact))
            for each in expired:
                if may_delete(each.place):
                    self._folder.delete(each)
                    log.info("backup.deleted", file=str(each.path))
            self._folder.delete_abandoned()
            # A backup that cannot be read now may be the oldest, and still needs its segments.
            if kept := [each for each in list_own(is_strict=True) if each not in expired]:
                self._segments.delete_before(min(kept), own, may_delete)
                self._audit.delete_before(min(kept).revision, own, may_delete)

        delete(list_own(is_strict=False), is_unshared if marks is None else is_since_start)
        before_ms = self._now_ms() - round(CLONE_WAIT_S * 1000)
        if marks is not None and (overdue := list_overdue(list_own(is_strict=False), branch, before_ms)):
            delete(overdue, is_unshared)

    async def _pause(self, series: Series, news: object, seconds: float) -> None:
        await self._store.wait_for(
            lambda state: (read_series(state), self._read_news()) != (series, news), seconds
        )
        if self._read_series() != series:
            # Clear the failure now: its cause may be gone, and the new series' first backup may take a while.
            self._failure = ""
            self._delayed_ms = 0

    def _read_news(self) -> object:
        return self.continuous.gaps, self._rival, self.branching.own.forks

    def _read_series(self) -> Series:
        with self._store.view() as state:
            return read_series(state)

    def _find_stagger_s(self) -> float:
        with self._store.view() as state:
            others = [node_id for node_id in self._members.of(state) if node_id != self._node_id]
        rank = sum(node_id < self._node_id for node_id in others)
        return rank * min(STAGGER_S, MAX_STAGGER_S / max(1, len(others)))
