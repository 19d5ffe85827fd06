"""Metrics of a node's findings, and of what Prometheus needs to compare the nodes as `qkms status` does."""

import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from qkms.findings import CATALOGUE
from qkms_node.telemetry.state import gauge


@dataclass(frozen=True)
class Summary:
    """What a node's status contributes to the metrics.

    Attributes:
        codes: The code of each finding.
        held: For each root epoch that has key versions, whether this node holds its root.
        expiries: The code of each finding about a peer's certificate, with the Unix time at which that ends.
    """

    codes: Sequence[str]
    held: Mapping[int, bool]
    history: int
    expiries: Sequence[tuple[str, float]] = ()


class FindingState(Collector):
    """Collects the findings when scraped."""

    def __init__(self, read: Callable[[], Summary], approvers: Sequence[str] = ()) -> None:
        self._approvers = zlib.crc32(" ".join(sorted(set(approvers))).encode())
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        seen = self._read()
        findings = GaugeMetricFamily(
            "qkms_finding", "Findings of this node; absent while there is none.", labels=("code", "severity")
        )
        for code, count in sorted(Counter(seen.codes).items()):
            findings.add_metric((code, CATALOGUE[code].severity.name.lower()), count)
        yield findings
        expiry = GaugeMetricFamily(
            "qkms_peer_certificate_expiry_timestamp_seconds",
            "Unix time at which the first certificate of a client or KME expires, of those that a finding names.",
            labels=("code",),
        )
        for code in sorted({code for code, _ in seen.expiries}):
            expiry.add_metric((code,), min(end_s for each, end_s in seen.expiries if each == code))
        yield expiry
        held = GaugeMetricFamily(
            "qkms_root_epoch_held", "1 if this node has a root epoch that key versions use.", labels=("epoch",)
        )
        for epoch, is_held in seen.held.items():
            held.add_metric((str(epoch),), is_held)
        yield held
        yield gauge("qkms_history_id", "The ledger's history; 0 until a restore or continue-alone.", seen.history)
        yield gauge("qkms_approvers_checksum", "A checksum of access.approvers; 0 without any.", self._approvers)
