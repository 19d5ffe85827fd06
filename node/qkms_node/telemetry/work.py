"""Metrics of the queue for slow work."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector


@dataclass(frozen=True)
class LaneUse:
    """The estimated CPU time of a lane's unfinished jobs, and how many jobs it has refused."""

    name: str
    queued_s: float
    refused: int


@dataclass(frozen=True)
class WorkUse:
    """The use of all lanes, and how many worker processes have been started."""

    lanes: Sequence[LaneUse]
    processes_started: int


class WorkState(Collector):
    """Collects the use of the work queue."""

    def __init__(self, read: Callable[[], WorkUse]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        use = self._read()
        what = "Estimated CPU time of slow work that is waiting or running."
        queued = GaugeMetricFamily("qkms_work_queued_seconds", what, labels=("lane",))
        what = "Calls refused because their principal had too much slow work queued."
        refused = CounterMetricFamily("qkms_work_refused", what, labels=("lane",))
        for lane in use.lanes:
            queued.add_metric((lane.name,), lane.queued_s)
            refused.add_metric((lane.name,), lane.refused)
        yield queued
        yield refused
        yield CounterMetricFamily(
            "qkms_work_processes_started", "Worker processes started.", use.processes_started
        )
