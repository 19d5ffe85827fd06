"""Derives link figures from several samples, in the vocabulary of ETSI GS QKD 015. Pure.

The KME reports the secret key rate (skr). This module measures, over the last minutes, the effective rate (eskr),
this node's consumption (expected_consumption), and when the store will be empty. Other SAEs draw from the same
store: they affect the trend of the store, but not the consumption.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import takewhile

from qkms_node.service.qkd.monitoring.sample import LinkSample

TREND_S = 60.0
"""Period over which the trend of the store is measured."""
CONSUMPTION_S = 600.0
"""Period over which this node's consumption is measured."""
MIN_INTERVAL_S = 1.0
"""Minimum time between two samples for computing a rate."""


@dataclass(frozen=True, slots=True)
class Figures:
    """Rates in bit/s; None: unknown. `exhaustion_s`: Unix seconds at which the store will be empty."""

    eskr_bps: float | None = None
    consumption_bps: float | None = None
    exhaustion_s: float | None = None
    falling: bool = False


def figures(samples: Sequence[LinkSample], used: Iterable[tuple[float, int]]) -> Figures:
    """Computes the figures. `samples`: in order of time; `used`: time and size in bits of each key taken here."""
    answered = [sample for sample in samples if not sample.problem]
    if not answered or samples[-1].problem:
        return Figures()
    last = answered[-1]
    taken = list(used)
    consumption = _consumption(answered, taken)
    first = next(sample for sample in answered if sample.time_s >= last.time_s - TREND_S)
    passed_s = last.time_s - first.time_s
    if passed_s < MIN_INTERVAL_S or first.stored is None or last.stored is None:
        return Figures(consumption_bps=consumption)
    growth = (last.stored - first.stored) / passed_s
    in_trend = sum(bits for at_s, bits in taken if first.time_s < at_s <= last.time_s) / passed_s
    # A full store discards new keys, so its trend does not show how many could come in.
    full = last.capacity is not None and last.stored >= last.capacity
    return Figures(
        eskr_bps=None if full else max(0.0, growth * last.key_bits + in_trend),
        consumption_bps=consumption,
        exhaustion_s=last.time_s + last.stored / -growth if growth < 0 else None,
        falling=growth < 0,
    )


def measure_drain(samples: Sequence[LinkSample]) -> float | None:
    """Returns the keys per second that all users have taken since the link went down; None if it is too early."""
    answered = (sample for sample in reversed(samples) if not sample.problem)
    while_down = takewhile(lambda sample: sample.up is False, answered)
    counts = [(sample.time_s, sample.stored) for sample in while_down if sample.stored is not None]
    if not counts:
        return None
    last_s, last = counts[0]
    first_s, first = counts[-1]
    return (first - last) / (last_s - first_s) if last < first and last_s - first_s >= TREND_S else None


def _consumption(answered: Sequence[LinkSample], taken: Iterable[tuple[float, int]]) -> float | None:
    last = answered[-1]
    first_s = max(answered[0].time_s, last.time_s - CONSUMPTION_S)
    passed_s = last.time_s - first_s
    if passed_s < MIN_INTERVAL_S:
        return None
    return sum(bits for at_s, bits in taken if first_s < at_s <= last.time_s) / passed_s
