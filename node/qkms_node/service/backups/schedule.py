"""Makes a backup whenever the folder lacks a recent, intact one, and then deletes the oldest.

Each node decides by what it sees in its folder. So nodes that share a folder make one backup between them, nodes
with their own folders make one each, and a restart changes nothing. If two race, there is one backup more.
"""

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import Any

import structlog

from qkms_node.config.backup import BackupSection
from qkms_node.config.node import Config
from qkms_node.errors import QkmsError
from qkms_node.pki.tls_files import TlsFilesInvalid
from qkms_node.service.backups.audit_copy import AuditCopy
from qkms_node.service.backups.folder import BackupFolder, Stored
from qkms_node.service.backups.series import Series, list_own_series, read_series
from qkms_node.service.cluster.backup import NO_RECOVERY_KEY, Backup, Capture
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore

log = structlog.get_logger(__name__)

POLL_S = 60.0
"""How often the folder is read while no backup is due, and how long a failed write waits."""
RETRY_S = 2.0
STAGGER_S = 2.0
"""Each node waits this much longer than the one before it, which may share its folder."""
GRACE_MS = 15_000
"""An election, a restore or a root rotation delays a backup. That is no failure until it has lasted this long."""
CLOCK_SKEW_MS = 300_000


class BackupSchedule:
    """Runs the scheduled backups of this node, and its copy of the audit log in the same folder."""

    def __init__(
        self,
        config: Config,
        section: BackupSection,
        members: Members,
        store: LedgerStore,
        roots: RootStore,
        freshness: Freshness,
        backup: Backup,
        now_ms: Callable[[], int],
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
        self._now_ms = now_ms
        self._folder = BackupFolder(section.dir, config.cluster.id, config.node.id, config.node.data_dir)
        self._audit = AuditCopy(config, self._folder, store)
        self._made: Stored | None = None
        self._unreported: Capture | None = None
        self._delayed_ms = 0
        self._failure = self._undeleted = ""

    @property
    def failure(self) -> str:
        """Why backups, their retention or the copy of the audit log fail; empty if they work."""
        return self._failure or self._undeleted or self._audit.failure

    def list_loops(self) -> dict[str, Callable[[], Coroutine[Any, Any, None]]]:
        """Returns the loops to run until the node stops, by name."""
        return {"backups": self._run} | ({"audit copy": self._audit.run} if self._section.copy_audit else {})

    async def _run(self) -> None:
        while True:
            series, pause_s, failure = self._read_series(), RETRY_S, ""
            try:
                pause_s = await self._step(series)
                self._delayed_ms = 0
            except QkmsError as error:
                self._delayed_ms = self._delayed_ms or self._now_ms()
                is_lasting = error.code == "RECOVERY_CONFLICT" or self._now_ms() - self._delayed_ms >= GRACE_MS
                failure = f"no backup is made: {error.message}" if is_lasting else self._failure
            except TlsFilesInvalid as error:
                failure = f"no backup is made, because it cannot be signed: {error}"
            except OSError as error:
                why = f"{error.filename or self._section.dir}: {error.strerror or error}"
                failure = f"backups fail: {why}; check the folder and disk of [backup] dir"
                if not isinstance(error, FileNotFoundError | PermissionError):
                    pause_s = min(POLL_S, self.interval_ms / 1000)
            except Exception:
                self._failure = "backups fail with an internal error; see the log of this node"
                await asyncio.sleep(POLL_S)
                raise
            if failure and failure != self._failure:
                log.error("backup.failed", reason=failure)
            self._failure = failure
            await self._pause(series, pause_s)

    async def _step(self, series: Series) -> float:
        """Makes a backup if one is due. Returns the seconds until the next step."""
        if self._unreported is not None and await self._backup.report(self._principal, self._unreported):
            self._unreported = None
        if (left_s := await self._find_time_left(series)) > 0:
            return min(left_s, POLL_S)
        await asyncio.sleep(self._find_rank() * STAGGER_S)
        await self._freshness.ensure(LINEARIZABLE)
        if self._read_series() != series:
            return 0
        if not series.recovery_set:
            raise QkmsError("RECOVERY_CONFLICT", NO_RECOVERY_KEY)
        if await asyncio.to_thread(self._folder.is_another_writing) or await self._find_time_left(series) > 0:
            return RETRY_S
        await self._make()
        try:
            await self._delete_old()
        except OSError as error:
            self._undeleted = f"old backups are not deleted: {error.filename}: {error.strerror}"
            log.error("backup.failed", reason=self._undeleted)
        else:
            self._undeleted = ""
        return 0

    async def _find_time_left(self, series: Series) -> float:
        """Returns the seconds until a backup is due."""
        backups = await asyncio.to_thread(self._folder.list_backups)
        # Another program may move each backup to a safer place at once.
        moved = [self._made] if self._made is not None and self._made not in backups else []
        for each in sorted([*backups, *moved], reverse=True):
            age_ms = self._now_ms() - each.create_ms
            if Series(each.history, each.recovery_set) != series:
                continue
            if -CLOCK_SKEW_MS < age_ms < self.interval_ms and (
                each in moved or await asyncio.to_thread(self._folder.is_intact, each)
            ):
                return (self.interval_ms - age_ms) / 1000
        return 0

    async def _make(self) -> None:
        signer = await asyncio.to_thread(self._backup.load_signer)
        capture, cancelled = self._backup.capture(self._principal, ""), threading.Event()

        def read_pieces() -> Iterator[bytes]:
            for piece in capture.pieces:
                if cancelled.is_set() or self._roots.sealed:
                    raise QkmsError("SEALED", "this node was sealed or stopped during the backup")
                yield piece

        try:
            sign = partial(capture.sign, signer)
            self._made = await asyncio.to_thread(self._folder.write, capture.header, read_pieces(), sign)
        finally:
            cancelled.set()  # the process ends only when the thread does
        log.info("backup.saved", file=str(self._made.path), bytes=capture.size, sha256=capture.digest.hexdigest())
        self._unreported = None if await self._backup.report(self._principal, capture) else capture

    async def _delete_old(self) -> None:
        """Deletes the backups that are older than the one just made, and than `keep` intact ones."""
        assert self._made is not None
        with self._store.view() as state:
            own = list_own_series(state)
        kept, remaining = 0, []
        for each in await asyncio.to_thread(self._folder.list_backups):
            if Series(each.history, each.recovery_set) not in own:
                continue
            if kept >= self._section.keep and each < self._made:
                await asyncio.to_thread(self._folder.delete, each)
                log.info("backup.deleted", file=str(each.path))
            else:
                kept += await asyncio.to_thread(self._folder.is_intact, each)
                remaining.append(each.revision)
        await asyncio.to_thread(self._folder.delete_abandoned)
        await asyncio.to_thread(self._audit.delete_before, min(remaining, default=0), own)

    async def _pause(self, series: Series, seconds: float) -> None:
        if await self._store.wait_for(lambda state: read_series(state) != series, seconds):
            self._failure, self._delayed_ms = "", 0  # its reason may be gone, and a large backup takes a while

    def _read_series(self) -> Series:
        with self._store.view() as state:
            return read_series(state)

    def _find_rank(self) -> int:
        with self._store.view() as state:
            return sum(node_id < self._node_id for node_id in self._members.of(state))
