"""The usual QBER of a link and its noise, against which a rise is measured. Pure.

Some gauges change only every few minutes, so a sample that repeats the previous value is no new reading. The
baseline is the mean of the first readings, and then a moving mean with a time constant of a day: it follows an
ageing detector, but not an eavesdropper who appears within hours. The noise is the mean difference between
successive readings. Both are frozen while a QBER alarm is raised.

An eavesdropper who is present from the first sample, or appears over weeks, becomes part of the baseline. To
detect that, the operator can configure the value measured when the link was commissioned.
"""

from collections.abc import Iterable
from itertools import pairwise
from statistics import median

import msgspec
from msgspec.structs import replace

FIRST_SAMPLES = 5
FIRST_READINGS = 30
NOISE_READINGS = 15
"""With fewer readings, a link's noise is unknown."""
LEARNING_S = 3_600.0
"""After this time, a link counts as learnt even if its gauge has never changed."""
FOLLOW_S = 86_400.0
_MEAN_PER_MEDIAN = 1.18
"""The ratio for the absolute differences of normally distributed readings."""


class Baseline(msgspec.Struct, frozen=True):
    """What a node has learnt about a link. Releases before 0.8.0 store only the first three fields.

    Attributes:
        count: The number of samples, up to FIRST_SAMPLES.
        time_s: The time of the last sample.
        start_s: The time of the first sample.
        reading: The value of the last sample, which the gauge has shown since `reading_s`.
    """

    qber: float = 0.0
    count: int = 0
    time_s: float = 0.0
    start_s: float | None = None
    noise: float = 0.0
    readings: int = 0
    reading: float | None = None
    reading_s: float = 0.0

    @property
    def known(self) -> float | None:
        """The baseline, once there are enough samples."""
        return self.qber if self.count >= FIRST_SAMPLES else None

    def is_learning(self, time_s: float, readings: int) -> bool:
        """Whether the link is in its first hour, and has had fewer than this many readings."""
        return self.readings < readings and self.start_s is not None and abs(time_s - self.start_s) < LEARNING_S

    def with_sample(self, qber: float, time_s: float) -> Baseline:
        """Returns the baseline after one more sample with a normal QBER."""
        if not self.count:
            return Baseline(qber, 1, time_s, start_s=time_s, readings=1, reading=qber, reading_s=time_s)
        is_new = qber != self.reading
        is_learning = self.is_learning(time_s, FIRST_READINGS)
        weight = is_new / (self.readings + 1) if is_learning else _weigh(time_s - self.time_s)
        mean = self.qber + weight * (qber - self.qber)
        after = replace(self, qber=mean, count=min(self.count + 1, FIRST_SAMPLES), time_s=time_s)
        if not is_new:
            return after
        differences = max(self.readings, 1 if is_learning else FIRST_READINGS)
        weight = max(1 / differences, _weigh(time_s - self.reading_s))
        noise = self.noise + weight * (abs(qber - (self.reading or qber)) - self.noise)
        return replace(after, noise=noise, readings=self.readings + 1, reading=qber, reading_s=time_s)

    def with_history(self, qbers: Iterable[float]) -> Baseline:
        """Adds the noise to the baseline of an earlier release. The median ignores the jumps of past taps."""
        steps = [step for before, after in pairwise(qbers) if (step := abs(after - before)) > 0]
        if self.readings or not self.count or len(steps) < NOISE_READINGS:
            return self
        return replace(self, noise=median(steps) * _MEAN_PER_MEDIAN, readings=len(steps))


def _weigh(elapsed_s: float) -> float:
    return min(1 / FIRST_SAMPLES, max(0.0, elapsed_s) / FOLLOW_S)
