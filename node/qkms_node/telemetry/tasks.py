"""The number of asyncio tasks, which reveals calls and loops that never end."""

import asyncio
from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector


class TaskState(Collector):
    """Counts the tasks of the node's event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        text = "Tasks of the event loop: calls in progress, watches and background work."
        yield GaugeMetricFamily("qkms_tasks", text, value=len(asyncio.all_tasks(self._loop)))
