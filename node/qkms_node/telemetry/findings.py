"""Metrics of a node's findings, and of what Prometheus needs to compare the nodes as `qkms status` does."""

import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from qkms.findings import CATALOGUE, Report
from qkms_node.telemetry.state import gauge


@dataclass(frozen=True)
class Summary:
    """What a node's status contributes to the metrics.

    Attributes:
        held: For each root epoch that has key versions, whether this node holds its root.
    """

    findings: Sequence[Report]
    held: Mapping[int, bool]
    history: int


class FindingState(Collector):
    """Collects the findings when scraped."""

    def __init__(self, read: Callable[[], Summary], approvers: Sequence[str] = ()) -> None:
        self._approvers = zlib.crc32(" ".join(sorted(set(approvers))).encode())
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        seen = self._read()
        findings = GaugeMetricFamily(
            "qkms_finding",
            "Findings of this node; absent while there is none. Only expiring credentials have a principal.",
            labels=("code", "severity", "principal"),
        )
        for (code, *principal), count in sorted(Counter(map(_identify, seen.findings)).items()):
            findings.add_metric((code, CATALOGUE[code].severity.name.lower(), *principal), count)
        yield findings
        expiry = GaugeMetricFamily(
            "qkms_peer_certificate_expiry_timestamp_seconds",
            "Unix time at which a finding's certificate or token expires, or too few approvers are left.",
            labels=("code", "principal"),
        )
        ends = [(_identify(each), each.expires_s) for each in seen.findings if each.expires_s is not None]
        for labels in sorted({labels for labels, _ in ends}):
            expiry.add_metric(labels, min(end_s for each, end_s in ends if each == labels))
        yield expiry
        held = GaugeMetricFamily(
            "qkms_root_epoch_held", "1 if this node has a root epoch that key versions use.", labels=("epoch",)
        )
        for epoch, is_held in seen.held.items():
            held.add_metric((str(epoch),), is_held)
        yield held
        yield gauge("qkms_history_id", "The ledger's history; 0 until a restore or continue-alone.", seen.history)
        yield gauge("qkms_approvers_checksum", "A checksum of access.approvers; 0 without any.", self._approvers)


def _identify(report: Report) -> tuple[str, ...]:
    """Returns a finding's code, and its principal if it has one. A sample without a value lacks that label."""
    has_principal = report.kind.is_per_principal and report.subject
    return (report.kind.code, report.subject) if has_principal else (report.kind.code,)
