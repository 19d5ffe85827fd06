"""Backup metrics: the age of the newest backup, and this node's schedule."""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from qkms_node.telemetry.state import gauge


@dataclass(frozen=True)
class BackupView:
    """The state of backups, as the metrics report it.

    Attributes:
        last_ms: The time of the newest backup, or 0 if there is none.
        interval_ms: The interval of this node's schedule, or 0 if it has none.
        unwritten_s: The age of the oldest change that is not yet in the backup folder.
        buffered_bytes: The size of the changes that wait to be written there.
    """

    last_ms: int = 0
    interval_ms: int = 0
    failure: str = ""
    unwritten_s: float = 0.0
    buffered_bytes: int = 0


class BackupState(Collector):
    """Collects the backup metrics when scraped."""

    def __init__(self, read: Callable[[], BackupView], now_ms: Callable[[], int]) -> None:
        self._read = read
        self._now_ms = now_ms

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        seen = self._read()
        yield gauge(
            "qkms_backup_age_seconds",
            "Age of the current history's newest backup, by any node or caller; +Inf if none is known.",
            max(0.0, float(self._now_ms() - seen.last_ms) / 1000) if seen.last_ms else math.inf,
        )
        interval = "Interval of this node's scheduled backups; 0 if it makes none."
        yield gauge("qkms_backup_interval_seconds", interval, seen.interval_ms / 1000)
        fails = "1 while this node cannot make or delete scheduled backups, or write changes beside them in time."
        yield gauge("qkms_backup_fails", fails, bool(seen.failure))
        unwritten = (
            "Age of the oldest change that this node's backup folder lacks; 0 if none, or without a folder."
        )
        yield gauge("qkms_backup_unwritten_seconds", unwritten, seen.unwritten_s)
        buffered = "Memory of the changes that wait for this node's backup folder."
        yield gauge("qkms_backup_buffered_bytes", buffered, seen.buffered_bytes)
