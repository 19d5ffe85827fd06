"""Audit metrics: whether the audit log can be written, the size of both chains, lost records, and the archive."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from qkms_node.audit.call_log import CallLog
from qkms_node.audit.segments import segments
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.audit.spool import Spool
from qkms_node.telemetry.state import View, gauge

CHAINS = ("calls", MUTATIONS)


class AuditState(Collector):
    """Collects the audit metrics when scraped."""

    def __init__(self, calls: CallLog, spool: Spool, view: View) -> None:
        self._calls = calls
        self._spool = spool
        self._view = view

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        with self._view() as state:
            mutations = state.audit_length
        writable = not (self._calls.failure or self._calls.full or self._spool.failure)
        yield gauge("qkms_audit_writable", "1 if the node can write its audit log.", writable)
        yield gauge("qkms_audit_call_records", "Length of this node's chain of calls.", self._calls.head.length)
        yield gauge("qkms_audit_mutation_records", "Length of the ledger's chain of mutations.", mutations)
        lost = "Call records that could not be written."
        yield CounterMetricFamily("qkms_audit_records_lost", lost, value=self._calls.lost)
        yield self._sizes()

    def _sizes(self) -> Metric:
        sizes = GaugeMetricFamily("qkms_audit_file_bytes", "Size of the audit files.", labels=("chain",))
        for chain in CHAINS:
            try:
                paths = segments(self._spool.folder, chain)
            except OSError:  # the size is unknown, which must not hide the other metrics
                continue
            size = 0
            for path in paths:
                with suppress(OSError):  # archived a moment ago, or on a failing disk
                    size += path.stat().st_size
            sizes.add_metric((chain,), size)
        return sizes


@dataclass(frozen=True)
class Archived:
    """Result of archiving old audit files since the node started: `files` moved, and whether it fails now."""

    files: int
    fails: bool


@dataclass(frozen=True)
class Retained:
    """The effect of the audit log's disk budget.

    Attributes:
        deleted: How many files were deleted to stay within the budget since the node started.
        kept_s: The age of the oldest file of calls that is left.
    """

    deleted: int
    kept_s: float


class ArchiveState(Collector):
    """Collects the state of the audit archive and budget."""

    def __init__(self, read: Callable[[], Archived], read_retained: Callable[[], Retained]) -> None:
        self._read_retained = read_retained
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        seen = self._read()
        yield CounterMetricFamily(
            "qkms_audit_files_archived", "Audit files moved to the archive.", value=seen.files
        )
        yield gauge("qkms_audit_archive_fails", "1 while old audit files cannot be archived.", seen.fails)
        kept = self._read_retained()
        yield CounterMetricFamily("qkms_audit_files_deleted", "Audit files that the budget deleted.", kept.deleted)
        yield gauge("qkms_audit_kept_seconds", "Age of the oldest file of calls on the node.", kept.kept_s)
