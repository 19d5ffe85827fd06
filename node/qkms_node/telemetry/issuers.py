"""Metrics of the issuers whose keys this node fetches."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from math import inf

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector


@dataclass(frozen=True)
class IssuerView:
    """The state of one issuer's keys.

    Attributes:
        fetched_ms: When the keys were last fetched, or 0 if never.
        failure: Why the last fetch failed, if it did.
    """

    issuer_id: str
    fetched_ms: int
    failure: str


class IssuerState(Collector):
    """Collects the metrics of issuers when scraped."""

    def __init__(self, read: Callable[[], list[IssuerView]], now_ms: Callable[[], int]) -> None:
        self._read = read
        self._now_ms = now_ms

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        age = GaugeMetricFamily(
            "qkms_issuer_keys_age_seconds",
            "Age of the keys that this node fetched from an issuer; +Inf if it has none. They serve for a day.",
            labels=["issuer"],
        )
        fails = GaugeMetricFamily(
            "qkms_issuer_fetch_fails", "1 while this node cannot fetch the keys of an issuer.", labels=["issuer"]
        )
        for view in self._read():
            seconds = max(0, self._now_ms() - view.fetched_ms) / 1000 if view.fetched_ms else inf
            age.add_metric([view.issuer_id], seconds)
            fails.add_metric([view.issuer_id], bool(view.failure))
        yield age
        yield fails
