"""Decides whether a process leaks, from samples that were taken under a steady load.

A load makes each figure swing, and caches fill at first. So the first quarter of the run is ignored, and each
other quarter counts with its lowest sample. A leak raises that floor from each quarter to the next: 40, 70 and 100
descriptors are a leak, while 40, 100 and 100 are a pool that has filled.
"""

from collections.abc import Mapping, Sequence

Sample = Mapping[str, float]

MEMORY = "MiB"
REVISION = "revision"
TOLERANCES = {"descriptors": 30, "threads": 10, "tasks": 30, MEMORY: 32}
MIB_PER_REVISION = 2 / 1024
"""A change adds a remembered request and at most a key to the ledger, and snapshots and backups copy both."""
QUARTERS = 4
MIN_SAMPLES = 40
"""With fewer samples, bursts can hide the floor of a whole quarter."""


def find_leaks(samples: Sequence[Sample]) -> list[str]:
    """Describes each figure that keeps growing. A run of under about four minutes is too short to show any."""
    if len(samples) < MIN_SAMPLES:
        return []
    ends = [len(samples) * number // QUARTERS for number in range(1, QUARTERS + 1)]
    quarters = [samples[ends[number] : ends[number + 1]] for number in range(QUARTERS - 1)]
    leaks = []
    for name in sorted(TOLERANCES.keys() & samples[0].keys()):
        early, middle, late = (min(_discount_ledger(sample, name) for sample in each) for each in quarters)
        if min(middle - early, late - middle) > TOLERANCES[name] / 2:
            leaks.append(f"its {name} grew by {middle - early:.0f}, and then by {late - middle:.0f}")
    return leaks


def find_leftovers(before: Sample, after: Sample) -> list[str]:
    """Describes what a process still holds after all clients have left."""
    return [
        f"it has {after[name]:.0f} {name} at rest, and began with {before[name]:.0f}"
        for name in ("descriptors", "tasks")
        if name in before and after[name] > before[name] + TOLERANCES[name]
    ]


def _discount_ledger(sample: Sample, name: str) -> float:
    return sample[name] - (sample.get(REVISION, 0) * MIB_PER_REVISION if name == MEMORY else 0)
