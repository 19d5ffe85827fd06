"""Metrics of the syncs that calls wait for: those of the Raft journal and of the audit log."""

from collections.abc import Iterator

from prometheus_client.core import HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from qkms_node.consensus.model.replica import Replica
from qkms_node.sync_times import BUCKETS_S, SyncTimes


class SyncState(Collector):
    """Collects the sync times when scraped."""

    def __init__(self, replica: Replica, audit: SyncTimes) -> None:
        self._replica = replica
        self._audit = audit

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        what = "Time to write and sync the Raft journal or the audit log of calls."
        histogram = HistogramMetricFamily("qkms_disk_sync_duration_seconds", what, labels=("file",))
        bounds = (*map(str, BUCKETS_S), "+Inf")
        for file, syncs in (("journal", self._replica.status().syncs), ("audit", self._audit)):
            buckets = [(bound, sum(syncs.counts[:end])) for end, bound in enumerate(bounds, 1)]
            histogram.add_metric((file,), buckets, syncs.total_s)
        yield histogram
