"""Metrics of QKD links, by peer and KME: figures of the last sample, keys used, and alarms.

A figure that the KME does not report is left out. The names follow ETSI GS QKD 015.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector


@dataclass(frozen=True)
class LinkFigures:
    """Current metrics of one link. `gauges`: by name in GAUGES; `used`, `discarded` and `alarms`: by label."""

    peer: str
    kme: str
    gauges: dict[str, float | None]
    used: dict[str, int]
    discarded: dict[str, int]
    alarms: dict[str, tuple[str, int]]


GAUGES = {
    "up": "1 if the link is reported as up, 0 if as down or if the KME gives no status; absent if unknown. "
    "It stays 1 while an eavesdropper alarm makes the node refuse the keys, which qkms links shows as DOWN.",
    "qber": "Quantum bit error rate, 0 to 1.",
    "qber_baseline": "Baseline QBER of the link.",
    "skr_bits_per_second": "Secret key rate reported by the KME.",
    "eskr_bits_per_second": "Rate at which keys came into the store.",
    "expected_consumption_bits_per_second": "Rate at which this node takes keys, not counting other users.",
    "stored_keys": "Keys in store.",
    "max_keys": "Capacity of the store, in keys.",
    "expected_exhaustion_timestamp_seconds": "Unix time at which the store will be empty, if it is falling.",
    "overloaded": "1 while this node draws keys faster than the link generates them.",
    "prefetched_keys": "Prefetched keys that are not used yet.",
    "serves": "1 if keys are drawn from this KME, 0 if from another one of this site.",
}


class LinkState(Collector):
    """Collects the link metrics when scraped."""

    def __init__(self, read: Callable[[], Sequence[LinkFigures]]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        links = self._read()
        for name, what in GAUGES.items():
            family = GaugeMetricFamily(f"qkms_link_{name}", what, labels=("peer", "kme"))
            for link in links:
                value = link.gauges.get(name)
                if value is not None:
                    family.add_metric((link.peer, link.kme), value)
            yield family
        used = CounterMetricFamily(
            "qkms_link_keys_used", "Keys taken from the store.", labels=("peer", "kme", "role")
        )
        lost = CounterMetricFamily("qkms_link_keys_discarded", "Keys not used.", labels=("peer", "kme", "reason"))
        severity = "Severity of a raised alarm, by RFC 8632: 3 warning, 4 minor, 5 major, 6 critical."
        alarms = GaugeMetricFamily("qkms_link_alarm", severity, labels=("peer", "kme", "alarm", "severity"))
        for link in links:
            for role, count in link.used.items():
                used.add_metric((link.peer, link.kme, role), count)
            for reason, count in link.discarded.items():
                lost.add_metric((link.peer, link.kme, reason), count)
            for alarm, (name, number) in link.alarms.items():
                alarms.add_metric((link.peer, link.kme, alarm, name), number)
        yield from (used, lost, alarms)
