"""Marks this node's ledger when it starts, and notices a clone that writes to the same backup folder.

Nothing says which of two branches is production, so both sides act alike. Each warns, marks the fork, and from
then on deletes only the files that no other branch needs. `qkms.branches` explains the marks.
"""

import asyncio
import hashlib
import secrets
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import dropwhile
from pathlib import Path

import structlog

from qkms.branches import ID_BYTES, Branch, Mark, Place, list_branches
from qkms.findings import Report
from qkms_node.errors import QkmsError
from qkms_node.ledger.commands import MarkBranch
from qkms_node.ledger.history.marks import read_branch
from qkms_node.service.backups.folder import BackupFolder
from qkms_node.service.backups.segment_folder import SegmentFolder
from qkms_node.service.backups.series import Series, list_own_series
from qkms_node.service.detached import run_detached
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

HOLD_S = 3.0
"""How long a file waits for this node's mark. A node without a quorum must still write what it has."""
_RETRY_S = 0.2

_Files = dict[Path, tuple[Series, Place]]


class Branching:
    """What this node knows of its own branch, and of the others in its backup folder."""

    def __init__(
        self,
        backups: BackupFolder,
        segments: SegmentFolder,
        store: LedgerStore,
        freshness: Freshness,
        proposer: Proposer,
        now_ms: Callable[[], int],
    ) -> None:
        self._backups = backups
        self._segments = segments
        self._store = store
        self._freshness = freshness
        self._proposer = proposer
        self._now_ms = now_ms
        self._start = MarkBranch(secrets.token_bytes(ID_BYTES), is_fork=False, since_ms=now_ms())
        self._is_marked = asyncio.Event()
        self._surveying = asyncio.Lock()
        self._listed: set[Path] = set()
        self._files: _Files = {}
        self._foreign: _Files = {}

    @property
    def own(self) -> Branch:
        """The branch of this node's ledger."""
        with self._store.view() as state:
            return read_branch(state)

    def list_others(self) -> list[Branch]:
        """Returns the other branches that the last survey found."""
        return list_branches([place for _, place in self._list_foreign().values()])

    def list_marks_since_start(self) -> tuple[Mark, ...]:
        """Returns the mark of this node's start and all later marks.

        This node may be a clone. A file that has none of these marks may then have been written by production.
        """
        with self._store.view() as state:
            return tuple(dropwhile(lambda mark: mark.id != self._start.mark_id, read_branch(state).marks))

    def list_warnings(self) -> Iterator[Report]:
        """Yields the finding for this node's status, if there is another branch."""
        if foreign := self._list_foreign():
            newest = max(foreign, key=lambda path: foreign[path][1].revision)
            problem = (
                f"{self._backups.path} has changes that this cluster lacks. Either a copy of its nodes has run, "
                "or this cluster went back to an earlier state. The files with those changes may hold the only "
                f"copy of a key. One of them is {newest.name}. A restore will ask which branch you mean"
            )
            branches = list_branches([Place(self.own.marks, 0, 0), *(place for _, place in foreign.values())])
            for branch in branches:
                if branch.marks == self.own.marks and len(branches) > 1:
                    problem += f", and this cluster's is {branch.id}"
            yield Report("backup-forked", problem, str(self._backups.path))

    async def mark_start(self) -> None:
        """Puts this start into the ledger as soon as the cluster allows it. Runs forever."""
        while not self._is_marked.is_set():
            if not await self._store.wait_for(lambda state: bool(state.members), 3600):
                continue
            try:
                await self._proposer.execute(self._start)
            except QkmsError:
                await asyncio.sleep(_RETRY_S)
            else:
                self._is_marked.set()
        await asyncio.Event().wait()

    async def wait_for_mark(self) -> bool:
        """Gives the mark of this start up to HOLD_S to be committed. Returns False if it is still expected."""
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLD_S):
                await self._is_marked.wait()
        return self._is_marked.is_set()

    async def survey(self, *, with_new_files: bool) -> None:
        """Looks for files that this node's quorum did not write. Raises OSError, and QkmsError without a quorum.

        Args:
            with_new_files: Whether to read the files that have appeared since the last survey. Reading a new
                file postpones its upload on a mount that caches writes.
        """
        async with self._surveying:
            self._files = await run_detached(self._read_files, with_new_files)
            if foreign := await self._find_foreign():
                # This node may only be behind. After the barrier, it has all that its peers had written before.
                await self._freshness.ensure(LINEARIZABLE)
                foreign = await self._find_foreign()
            if foreign and not self._foreign:
                log.warning("backup.folder_forked", folder=str(self._backups.path), files=len(foreign))
            self._foreign = foreign
            for other in self.list_others():
                await self._mark_fork(other)

    def _list_foreign(self) -> _Files:
        with self._store.view() as state:
            history = state.history_id
        return {path: file for path, file in self._foreign.items() if file[0].history == history}

    def _read_files(self, with_new_files: bool) -> _Files:
        """Reads each file once, because none is ever changed. Blocks."""
        with self._store.view() as state:
            own_series = list_own_series(state)
        readers = dict.fromkeys(self._backups.list_paths(), self._backups.read_place)
        readers |= dict.fromkeys(self._segments.list_paths(own_series), self._segments.read_place)
        files: _Files = {}
        for path, read in readers.items():
            is_due = with_new_files or path in self._listed
            if is_due and (file := self._files.get(path) or read(path)):
                files[path] = file
        self._listed = set(readers)
        return files

    async def _find_foreign(self) -> _Files:
        with self._store.view() as state:
            own_series = list_own_series(state)
            branch = read_branch(state)
            revision = state.revision
            history = state.history_id
        marks = set(branch.marks)

        def is_related(series: Series, place: Place) -> bool:
            # The other branch may have replaced the shares. A common mark tells it from an unrelated cluster.
            return series in own_series or (series.history == history and not marks.isdisjoint(place.marks))

        def select() -> _Files:
            return {
                path: (series, place)
                for path, (series, place) in self._files.items()
                if is_related(series, place) and (place.revision > revision or not branch.has(place))
            }

        return await asyncio.to_thread(select)

    async def _mark_fork(self, other: Branch) -> None:
        """Adds a fork mark to the ledger, unless it has one that the branch `other` lacks.

        The mark shows the other side, and a later restore, that this branch goes on, even if it is idle.
        """
        with self._store.view() as state:
            own = read_branch(state)
            if any(mark not in other.marks for mark in own.forks):
                return
        # All nodes of this side derive the same id, so that they add one mark between them.
        both = b"/".join(b"".join(mark.id for mark in branch.marks) for branch in (own, other))
        mark_id = hashlib.sha256(both).digest()[:ID_BYTES]
        await self._proposer.execute(MarkBranch(mark_id, is_fork=True, since_ms=self._now_ms()))
