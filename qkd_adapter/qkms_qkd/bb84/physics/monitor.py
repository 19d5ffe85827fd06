"""Monitors of Bob's detectors, and the conclusions from them. Pure except for the noise of the reading.

Blinding leaves no trace in QBER or yields, because the eavesdropper controls both. Two things give it away:
- the bias current of the avalanche photodiodes: the bright light that blinds them causes a photocurrent far above
  that of counting. In the model, BLINDING_W and RESPONSIVITY are of the order that Lydersen et al. (Nature
  Photonics 4, 686, 2010) found for one commercial receiver, and CHARGE_C is a typical avalanche. The reading is a
  mean over the block with a relative noise of READING_NOISE. Above ALARM_A the block is discarded. A device that
  is blinded by less light, or only in the gates that matter, needs a finer monitor than a mean.
- double clicks: both detectors click together when several photons arrive or because of dark counts. Faked pulses
  never do this. Too few or too many double clicks are reported but discard nothing, because photon-number
  splitting shifts them as well.
"""

import math
from dataclasses import dataclass

import numpy as np

from qkms_qkd.bb84.physics.attacks import Attack, Blinding, NoAttack
from qkms_qkd.bb84.physics.cells import expected
from qkms_qkd.bb84.physics.records import Detections
from qkms_qkd.bb84.physics.setup import Setup

DARK_CURRENT_A = 1e-9
CHARGE_C = 1e-12
BLINDING_W = 4e-4
RESPONSIVITY_A_PER_W = 0.8
READING_NOISE = 0.02
ALARM_A = 2e-5
SUSPICIOUS = 1e-6
"""Double clicks are suspicious if chance causes such a deviation less often than this."""


@dataclass(frozen=True, slots=True)
class Reading:
    """Mean bias current (amperes), double clicks seen and expected, and the probability of such a deviation."""

    current_a: float
    double_clicks: int
    double_clicks_expected: float
    double_clicks_chance: float

    @property
    def alarm(self) -> str | None:
        """The reason to discard the block, or None."""
        if self.current_a <= ALARM_A:
            return None
        return f"the detectors draw {self.current_a:.1e} A; over {ALARM_A:.0e} A they may be blinded"

    @property
    def double_clicks_suspicious(self) -> bool:
        """Whether the number of double clicks calls for a check of the receiver."""
        return self.double_clicks_chance < SUSPICIOUS


def read(setup: Setup, attack: Attack, found: Detections, rng: np.random.Generator) -> Reading:
    """Reads the monitors at the end of a block of these clicks, under this attack."""
    clicks_per_second = found.position.size / found.pulses * setup.pulse_rate_hz
    blinded = attack.fraction if isinstance(attack, Blinding) else 0.0
    current = DARK_CURRENT_A + CHARGE_C * clicks_per_second + blinded * BLINDING_W * RESPONSIVITY_A_PER_W
    honest = expected(setup, NoAttack())
    rate = sum(share * double for share, double in zip(setup.shares, honest.double, strict=True))
    any_click = sum(share * gain for share, gain in zip(setup.shares, honest.gain, strict=True))
    mean = found.pulses * rate / (1.0 + setup.dead_time_pulses * any_click)
    return Reading(
        current_a=current * (1.0 + READING_NOISE * float(rng.standard_normal())),
        double_clicks=found.double,
        double_clicks_expected=mean,
        double_clicks_chance=chance(found.double, mean),
    )


def chance(count: int, mean: float) -> float:
    """Twice the Poisson probability of at most `count` or of at least `count`, whichever is smaller; at most 1."""
    if mean <= 0:
        return 1.0 if count == 0 else 0.0
    below = _tail(count, mean, -1)
    above = _tail(count, mean, 1)
    return min(1.0, 2 * min(below, above))


def _tail(count: int, mean: float, step: int) -> float:
    """The probability of `count` and all numbers beyond it in the direction of `step`."""
    total = 0.0
    number = count
    while number >= 0:
        term = math.exp(number * math.log(mean) - mean - math.lgamma(number + 1))
        total += term
        if term < 1e-18 * total or (step * (number - mean) > 0 and term == 0.0):
            break
        number += step
    return min(1.0, total)
