"""Keeps a node's audit files within `audit.max_bytes`. Without a budget, it only warns before the disk is full.

With an archive, the budget only moves files there early, and files are deleted only if the disk is nearly full.

It also has each closed file summarized for queries.
"""

import asyncio
import math
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import structlog

from qkms.audit import HEAD_BYTES, AuditBroken, Head, head_of
from qkms.findings import Report, report_all
from qkms.plurals import count_of
from qkms.sentences import Text, add_cause
from qkms_node.audit.archive import compress, remove
from qkms_node.audit.budget import (
    DAY_S,
    File,
    Surplus,
    Usage,
    estimate_days_left,
    measure_room,
    select_deletions,
    select_surplus,
)
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.segments import SUFFIX, first_of, read_segment, segments
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.audit.spool import Spool
from qkms_node.config.sections import AuditSection
from qkms_node.service.audit.reader import CALLS
from qkms_node.service.folder_identity import describe_error
from qkms_node.telemetry.audit import Retained

log = structlog.get_logger(__name__)

PERIOD_S = 10.0
WARN_DAYS = 30
ARCHIVE_FILL = 0.75
"""Above this share of the budget, files are archived early."""


class Retention:
    """Compresses and deletes old audit files, so that they stay within the budget.

    `ledger_s` returns the ledger's time. A file has reached its minimum age only if both that time and this node's
    clock say so, because the clock may be ahead.
    """

    def __init__(self, section: AuditSection, calls: CallLog, spool: Spool, ledger_s: Callable[[], float]) -> None:
        self._section = section
        self._calls = calls
        self._spool = spool
        self._folder = spool.folder
        self._ledger_s = ledger_s
        self._stopping = False
        self._unrecorded: list[dict[str, object]] = []
        self._deleted = 0
        self._lacks_summaries = False
        self._oldest_s = 0.0
        self._growth = self._shortage = ""
        self.crowded = asyncio.Event()
        """Set when the archive should take files that are not old yet."""
        self.crowded_before_s = {CALLS: 0.0, MUTATIONS: 0.0}
        self.failure = ""
        """Why the budget cannot be kept; empty if it can."""

    def list_warnings(self) -> list[Report]:
        """For the node's status."""
        chains = (self._calls.files, self._spool.files)
        deleted = report_all(
            "audit-file-deleted",
            *(describe_deleted_file(each.restored) for each in chains if each.restored),
            *(describe_truncated_file(each.truncated) for each in chains if each.truncated),
        )
        return report_all("audit-growing", self._growth) + report_all("audit-shortened", self._shortage) + deleted

    def get_stats(self) -> Retained:
        """Figures for the metrics."""
        return Retained(self._deleted, max(0.0, time.time() - self._oldest_s) if self._oldest_s else 0.0)

    async def run(self) -> None:
        """Runs forever. Takes a step after each new file, and regularly while there is something to watch."""
        loop = asyncio.get_running_loop()
        due = asyncio.Event()

        def wake() -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(due.set)

        self._calls.files.rotated = self._spool.files.rotated = wake
        self._stopping = False
        try:
            if self._section.max_bytes or any(segments(self._folder, stem)[1:] for stem in (CALLS, MUTATIONS)):
                due.set()
        except OSError:
            due.set()  # the step reports the error
        try:
            while True:
                is_watching = self._section.max_bytes or self._growth or self._lacks_summaries
                with suppress(TimeoutError):
                    async with asyncio.timeout(PERIOD_S if is_watching else None):
                        await due.wait()
                due.clear()
                await asyncio.to_thread(self.step)
                if any(self.crowded_before_s.values()):
                    self.crowded.set()
        finally:
            self._stopping = True  # the process ends only when the thread does

    def step(self) -> None:
        """Compresses and deletes what the budget demands, and keeps the reason of a failure. Blocks."""
        failure = ""
        try:
            if self._section.max_bytes:
                self._keep_budget()
            usage = self._measure()
            self._oldest_s = usage.calls[0].written_s if usage.calls else 0.0
            self._growth = "" if self._section.max_bytes else self._describe_growth(usage)
            left = [self._calls.summaries.update(stem) for stem in (CALLS, MUTATIONS) if not self._stopping]
            self._lacks_summaries = any(left)
        except OSError as error:
            failure = add_cause("old audit files cannot be compressed or deleted", describe_error(error))
        if failure and failure != self.failure:
            log.error("audit.budget_failed", reason=failure)
        self.failure = failure

    def _keep_budget(self) -> None:
        """Compresses first, which may make a deletion needless. Deletes even if that fails for lack of room."""
        section = self._section
        try:
            for path in (*segments(self._folder, CALLS)[:-1], *segments(self._folder, MUTATIONS)[:-1]):
                if path.suffix != SUFFIX and not self._stopping:
                    with suppress(FileNotFoundError):  # archived meanwhile
                        compress(path)
                        self._calls.summaries.note_compressed(path)
        finally:
            if not self._stopping:
                self._delete_surplus()
        if section.archive_dir is not None:
            early = select_surplus(self._measure(), section.max_bytes, math.inf, ARCHIVE_FILL)
            self.crowded_before_s = {CALLS: _end_s(early.calls), MUTATIONS: _end_s(early.mutations)}

    def _delete_surplus(self) -> None:
        section = self._section
        usage = self._measure()
        keep_s = section.min_keep_days * DAY_S
        before_s = min(time.time(), self._ledger_s()) - keep_s if keep_s else math.inf
        if section.archive_dir is None:
            surplus = select_deletions(usage, section.max_bytes, before_s, time.time())
        elif usage.size > measure_room(usage):
            surplus = select_deletions(usage, usage.disk_bytes, before_s, time.time())
        else:  # the files wait for the archive, which may be unmounted
            surplus = Surplus([], [], 0)
        for stem, files in ((MUTATIONS, surplus.mutations), (CALLS, surplus.calls)):
            for file in files:
                self._delete(stem, file)
        self._record()
        self._calls.full = self._describe_lack(usage, surplus)
        room = max(0, measure_room(usage))
        is_short = room < section.max_bytes or (section.archive_dir is not None and usage.size > section.max_bytes)
        self._shortage = describe_shortage(room) if self._deleted and is_short else ""

    def _delete(self, stem: str, file: File) -> None:
        """Deletes an audit file, after recording the deletion in the log of calls.

        If the disk is too full for that record, the file is deleted first and the record is written afterwards.
        """
        head = _read_end(file)
        details = {"first": str(first_of(file.path)), "last": str(head.length), "head": head.digest.hex()}
        self._unrecorded.append({"method": "audit/deleted", "resource": f"audit/{stem}", "metadata": details})
        self._record()
        remove(file.path, Head(file.end, head.digest) if stem == CALLS else head.length)
        self._deleted += 1
        log.info("audit.deleted", file=str(file.path), **details)

    def _record(self) -> None:
        if self._unrecorded and self._calls.write_now(self._unrecorded):
            self._unrecorded = []

    def _describe_lack(self, usage: Usage, surplus: Surplus) -> str:
        """Returns why the audit log is full; empty if it is not.

        The log is full if `audit.min_keep_days` protects files that would have to be deleted to make room. Without
        a minimum age, the node has deleted all that it can, and goes on writing.
        """
        days = self._section.min_keep_days
        is_protecting = any(file.end for file in (*usage.calls[len(surplus.calls) :], *usage.mutations))
        if not (days and surplus.missing_bytes and is_protecting):
            return ""
        return Text(
            f"the records of the last {days:g} days fill audit.max_bytes or the disk",
            "raise the budget, lower audit.min_keep_days, or move them with qkms-node archive-audit",
        )

    def _describe_growth(self, usage: Usage) -> str:
        section = self._section
        now_s = time.time()
        days = estimate_days_left(usage, now_s)
        limit = float(WARN_DAYS)
        if section.archive_dir is not None:  # the files stop growing once the oldest are archived
            limit = min(limit, section.archive_after_days - (now_s - self._oldest_s) / DAY_S)
        return "" if days is None or days >= limit else describe_days_left(days)

    def _measure(self) -> Usage:
        disk = shutil.disk_usage(self._folder)
        return Usage(_list_files(self._folder, CALLS), _list_files(self._folder, MUTATIONS), disk.total, disk.free)


def describe_days_left(days: float) -> str:
    """The warning of a node without a budget."""
    return (
        f"the audit log fills this node's disk in about {count_of(math.ceil(days), 'day')}, because "
        "audit.max_bytes sets no limit"
    )


def describe_shortage(room: int) -> str:
    """The warning of a node whose disk, and not its budget, limits the log."""
    return f"this node deletes audit records early, because its disk has only {room >> 20} MiB of room for them"


def describe_deleted_file(name: str) -> str:
    """The warning after an open file was restored."""
    return (
        f"somebody deleted, renamed or replaced the open audit file {name}, and the node wrote it again. To check "
        "that no record is lost, run `qkms audit verify`. A restart clears this warning"
    )


def describe_truncated_file(name: str) -> str:
    """The warning after an open file has lost records."""
    return (
        f"somebody truncated the open audit file {name}, so records are lost. Keep any copy of it. To find the "
        "first missing record, run `qkms audit verify`. A restart clears this warning"
    )


def _list_files(folder: Path, stem: str) -> list[File]:
    paths = segments(folder, stem)
    files = []
    for path, end in zip(paths, [*(first_of(each) - 1 for each in paths[1:]), 0], strict=False):
        with suppress(FileNotFoundError):  # archived meanwhile
            status = path.stat()
            files.append(File(path, status.st_size, status.st_mtime, end))
    return files


def _read_end(file: File) -> Head:
    """The head after a file. A damaged end gives zeros, so that verification keeps reporting the damage."""
    with suppress(OSError, AuditBroken):
        data = read_segment(file.path)
        if (head := head_of(data[data.rfind(b"\n", 0, -1) + 1 : -1])).length <= file.end:
            return head
    return Head(file.end, bytes(HEAD_BYTES))


def _end_s(files: list[File]) -> float:
    return math.nextafter(max(file.written_s for file in files), math.inf) if files else 0.0
