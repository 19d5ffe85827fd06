"""Decides whether a process leaks, from samples that were taken under a steady load.

A load makes each figure swing, and caches fill at first. So the first quarter of the samples is ignored, and each
other quarter counts with its lowest sample. A leak raises that floor from each quarter to the next: 40, 70 and 100
descriptors are a leak, while 40, 100 and 100 are a pool that has filled.

The run deletes its keys, but two kinds of records must still pile up in a node. The ledger remembers each request
for a day, and it keeps a small record of each deleted key for good. The memory that these explain is not counted.
"""

from collections.abc import Mapping, Sequence

Sample = Mapping[str, float]

MEMORY = "MiB"
REQUESTS = "remembered requests"
KEY_NAMES = "key names"
TOLERANCES = {"descriptors": 30, "threads": 10, "tasks": 30, MEMORY: 32}
STEADY_MIB = 8
"""The tolerance for memory under a load that adds no state, from STEADY_SAMPLES on."""
STEADY_SAMPLES = 300
"""In a shorter run, the allocator's own swings exceed that tolerance."""
KIB_PER_RECORD = {REQUESTS: 1.0, KEY_NAMES: 2.5}
"""What `bench-capacity` measures for a request, with its part on disk, and for a key.

Both include room for the copies that snapshots and backups make.
"""
QUARTERS = 4
MIN_SAMPLES = 40
"""With fewer samples, bursts can hide the floor of a whole quarter."""


def find_leaks(samples: Sequence[Sample], *, is_steady: bool = False) -> list[str]:
    """Describes each figure that keeps growing. A run of under about five minutes is too short to show any."""
    if len(samples) < MIN_SAMPLES:
        return []
    ends = [len(samples) * number // QUARTERS for number in range(1, QUARTERS + 1)]
    quarters = [samples[ends[number] : ends[number + 1]] for number in range(QUARTERS - 1)]
    leaks = []
    tolerances = TOLERANCES | ({MEMORY: STEADY_MIB} if is_steady and len(samples) >= STEADY_SAMPLES else {})
    for name in sorted((tolerances.keys() - {"threads"}) & samples[0].keys()):
        early, middle, late = (min(_discount_ledger(sample, name) for sample in each) for each in quarters)
        if min(middle - early, late - middle) > tolerances[name] / 2:
            leaks.append(f"its {name} grew by {middle - early:.0f}, and then by {late - middle:.0f}")
    return leaks


def find_leftovers(before: Sample, after: Sample) -> list[str]:
    """Describes what a process still holds after all clients have left."""
    return [
        f"it has {after[name]:.0f} {name} at rest, and began with {before[name]:.0f}"
        for name in ("descriptors", "tasks", "threads")
        if name in before and after[name] > before[name] + TOLERANCES[name]
    ]


def _discount_ledger(sample: Sample, name: str) -> float:
    if name != MEMORY:
        return sample[name]
    return sample[name] - sum(sample.get(kind, 0) * kib for kind, kib in KIB_PER_RECORD.items()) / 1024
