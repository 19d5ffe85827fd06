"""The metric of the node's own log."""

from collections.abc import Callable, Iterator

from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector


class LogState(Collector):
    """Collects the number of dropped log lines."""

    def __init__(self, count_dropped: Callable[[], int]) -> None:
        self._count_dropped = count_dropped

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        text = "Log lines lost because standard error was closed, full, or read too slowly."
        yield CounterMetricFamily("qkms_log_lines_dropped", text, value=self._count_dropped())
