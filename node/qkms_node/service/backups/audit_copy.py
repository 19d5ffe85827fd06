"""Copies the audit records of mutations to the backup folder, within about a second.

After the loss of every node, a restore needs them to destroy and revoke again what the backup brings back. Each
node writes its own files, which `qkms.backups.places` names after it and its branch. So nodes that share the
folder need no lock, and their files overlap. A sealed node and one without a quorum copy what they have.
The copy needs no recovery key, so it goes on after one was removed: the earlier backups still need it.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby, islice
from pathlib import Path

import structlog

from qkms.audit import AuditBroken, Head, follow, head_of
from qkms.backups.parts import Part
from qkms.backups.places import label_audit_copy, place_audit_copy, read_last_record
from qkms.branches import Branch, Place
from qkms.fs import lookup
from qkms.sentences import add_cause
from qkms_node.audit.segments import segments
from qkms_node.config.node import Config
from qkms_node.ledger.history.marks import read_branch
from qkms_node.service.audit.anchoring import FOLDER
from qkms_node.service.audit.reader import Window, mutation_lines
from qkms_node.service.backups.branching import Branching
from qkms_node.service.backups.folder import BackupFolder
from qkms_node.service.backups.part_folder import PartFolder
from qkms_node.service.backups.series import Series, find_latest_series
from qkms_node.service.detached import run_detached
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

PERIOD_S = 1.0
FILE_RECORDS = 2_000
"""A file with so many records is not joined with others, so that retention can delete it."""
LINES_AT_ONCE = 10_000
_LASTING = (b'"method":"compromise_version"', b'"method":"revoke_certificates"')
"""Retention keeps the files with these records. The backups of other histories do not expire, and lack them.
Revocations of tokens and grants are left out, because they may be in every file."""


class AuditCopy:
    """This node's copy. `failure`: why it cannot be written; empty if it can."""

    def __init__(self, config: Config, backups: BackupFolder, branching: Branching, store: LedgerStore) -> None:
        self._branching = branching
        self._cluster_id = config.cluster.id
        self._node_id = config.node.id
        self._spool = config.node.data_dir / FOLDER
        self._backups = backups
        self._parts = PartFolder(backups, "audit", ".jsonl", _is_intact)
        self._store = store
        self._copying = asyncio.Lock()
        self._copied: tuple[Series, int] | None = None
        self._written: Part | None = None
        self._lasting: set[Path] = set()
        self.failure = ""

    async def run(self) -> None:
        """Runs forever."""
        while True:
            window = self._read_window()
            await self._branching.wait_for_mark()
            await self._copy(window)
            await asyncio.sleep(PERIOD_S)

    async def flush(self) -> None:
        """Copies the new records, or sets `failure`."""
        await self._copy(self._read_window())

    async def _copy(self, window: tuple[Series, Window] | None) -> None:
        async with self._copying:
            failure = ""
            try:
                with self._store.view() as state:
                    history = state.history_id
                    branch = read_branch(state)
                if window is not None and window[0].history == history:  # another history has other marks
                    series, records = window
                    self._copied = series, await run_detached(self._write, series, branch, records)
            except OSError as error:
                failure = add_cause("the audit log is not copied", self._backups.describe_failure(error))
            if failure and failure != self.failure:
                log.error("backup.audit_not_copied", reason=failure)
            self.failure = failure

    def compact(self, own: set[Series], now_s: float, *, is_forked: bool) -> None:
        """Joins the small files that this node has written for the series in `own`. Blocks; raises OSError."""
        prefixes = tuple(f"{self._name_own(series)}@" for series in own)

        def is_own(stem: str) -> bool:
            return self._parts.has_written(stem) if is_forked else f"{stem}@".startswith(prefixes)

        if self._copied is not None:
            growing = self._name_own(self._copied[0]) + label_audit_copy(self._branching.own.marks)
            self._parts.compact(is_own, growing, FILE_RECORDS, now_s)

    def delete_before(self, revision: int, own: set[Series], may_delete: Callable[[Place], bool]) -> None:
        """Deletes the files of the series in `own` that end before `revision`, whichever node wrote them.

        A file stays if it records a compromise or the revocation of certificates (`_LASTING`). Blocks; raises
        OSError.
        """
        for series in own:
            for path in set(lookup.list_folder(self._parts.path, f"{self._name(series)}@*.jsonl")) - self._lasting:
                with suppress(FileNotFoundError):
                    place = place_audit_copy(path)
                    if not (0 < place.revision < revision and may_delete(place)):
                        continue
                    if any(map(path.read_bytes().__contains__, _LASTING)):
                        self._lasting.add(path)
                    else:
                        path.unlink()
        self._parts.delete_abandoned()

    def _read_window(self) -> tuple[Series, Window] | None:
        """Returns the newest records of the ledger; None if there is nothing to copy."""
        with self._store.view() as state:
            series = find_latest_series(state)
            if not series.recovery_set or self._copied == (series, state.audit_length):
                return None
            base = Head(state.audit_length - len(state.audit), state.audit_base)
            return series, Window(base, list(state.audit), Head(state.audit_length, state.audit_head))

    def _write(self, series: Series, branch: Branch, window: Window) -> int:
        """Writes the records that the files lack, and returns the number of the last one."""
        stem = self._name_own(series) + label_audit_copy(branch.marks)
        last = self._find_end(self._name_own(series), branch) or window.base.length
        lines = islice(mutation_lines(self._spool, last, window), LINES_AT_ONCE)
        # Records that this node skipped with a snapshot leave a gap, and a new file begins after it.
        for _, pairs in groupby(enumerate(lines), lambda pair: pair[1].number - pair[0]):
            run = [line for _, line in pairs]
            last = run[-1].number
            self._written = self._parts.write(stem, run[0].number, last, [b"".join(x.text + b"\n" for x in run)])
        return last

    def _find_end(self, name: str, branch: Branch) -> int:
        """Returns the number of the last record in this node's files of the log `name`; 0 if there is none.

        It lists the folder each time, because another program may have moved the files.
        """
        own = [part for part in self._parts.list_parts() if f"{part.stem}@".startswith(f"{name}@")]
        if self._written is not None and self._written in own:
            return self._written.last
        for part in sorted(own, key=lambda part: -part.last):
            with suppress(FileNotFoundError):
                if branch.has(place_audit_copy(part.path)) and _is_intact(part):
                    return part.last
        appended = segments(self._parts.path, name)  # by release 0.4.0 or earlier
        return max((read_last_record(path, "n")[0] for path in appended[-2:]), default=0)

    def _name(self, series: Series) -> str:
        return f"{self._cluster_id}@{series.history}@{series.recovery_set}"

    def _name_own(self, series: Series) -> str:
        return f"{self._name(series)}@{self._node_id}"


def _is_intact(part: Part) -> bool:
    *lines, rest = part.path.read_bytes().split(b"\n")
    if rest or not lines or len(lines) != part.span:
        return False
    try:
        head = head_of(lines[0])
        for line in lines[1:]:
            head = follow(head, line)
    except AuditBroken:
        return False
    return head.length == part.last
