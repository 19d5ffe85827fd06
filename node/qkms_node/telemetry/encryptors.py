"""Metrics of the keys for pairs of encryptors in two sites."""

from collections.abc import Iterator, Mapping

from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector


class EncryptorState(Collector):
    """Collects the number of keys by result, which it reads from `counts` at each scrape."""

    def __init__(self, counts: Mapping[str, int]) -> None:
        self._counts = counts

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics of one scrape."""
        what = (
            "Keys that encryptors in two sites asked this node for, by result: fresh, fallback or refused for a "
            "draw. A fresh key that this node could not deliver is mismatch if the KMEs delivered different keys, "
            "lost if no node can deliver it, and otherwise failed."
        )
        keys = CounterMetricFamily("qkms_sae_keys_between_sites", what, labels=("result",))
        for result, count in sorted(self._counts.items()):
            keys.add_metric((result,), count)
        yield keys
