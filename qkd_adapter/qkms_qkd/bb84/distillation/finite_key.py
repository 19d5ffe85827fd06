"""Secret key length that a finite number of clicks proves: three-intensity decoy-state BB84 with biased bases.

Lim, Curty, Walenta, Xu, Zbinden, "Concise security bounds for practical decoy-state quantum key distribution",
Phys. Rev. A 89, 022307 (2014): equation 1 gives the key length, equations 2 and 3 the vacuum and single-photon
clicks, equations 4 and 5 the phase error. Counts deviate from their expectations by at most what Hoeffding's
inequality allows. Their X is our key basis, their Z our test basis; mu_1, mu_2, mu_3 are signal, decoy and vacuum.
Clicks of all three intensities contribute to the key. Negative bounds are set to zero.

Secret means within `eps_secret` of a uniform key, against any attack on the light, given trusted devices. The
analysis assumes a key length fixed in advance. Taking the length from the counts was later shown to be equally
secret, under slightly different constants (Wiesemann et al., arXiv:2405.16578). Pure.
"""

import math
from dataclasses import dataclass

from qkms_qkd.bb84.decoy import binary_entropy
from qkms_qkd.bb84.distillation.tally import Counts, Tally
from qkms_qkd.bb84.physics.setup import DECOY, SIGNAL, VACUUM, Setup

EPS_SECRET = 1e-10
_ERROR_TERMS = 21
_MAX_PULSES = 1e18


@dataclass(frozen=True, slots=True)
class Bounds:
    """What the counts prove about the clicks of a block.

    Attributes:
        key_vacuum: The minimum number of clicks from vacuum pulses in the key basis.
        key_single: The minimum number of clicks from single photons in the key basis.
        test_single: The minimum number of clicks from single photons in the test basis.
        test_single_errors: The maximum number of errors among those.
        phase_error: The maximum error rate that the key basis's single photons would have had in the other basis.
    """

    key_vacuum: float
    key_single: float
    test_single: float
    test_single_errors: float
    phase_error: float

    @property
    def secret_bits(self) -> float:
        """Bits that no eavesdropper knows before anything is disclosed about the key."""
        return self.key_vacuum + self.key_single * (1.0 - binary_entropy(self.phase_error))


def bounds(counts: Tally, setup: Setup, eps_secret: float = EPS_SECRET) -> Bounds:
    """The bounds that the tally proves for the pulses of this source."""
    key_vacuum, key_single = _vacuum_and_single(counts.key, setup, eps_secret)
    _, test_single = _vacuum_and_single(counts.test, setup, eps_secret)
    mu = setup.intensities
    _, errors_high = _expectations(counts.test_errors, setup, eps_secret)
    errors_low, _ = _expectations(counts.test_errors, setup, eps_secret)
    wrong = _tau(1, setup) * (errors_high[DECOY] - errors_low[VACUUM]) / (mu[DECOY] - mu[VACUUM])
    wrong = max(0.0, wrong)
    phase_error = 0.5
    if test_single > 0 and key_single > 0 and wrong < test_single / 2:
        rate = wrong / test_single
        phase_error = min(0.5, rate + _sampling(eps_secret, rate, test_single, key_single))
    return Bounds(key_vacuum, key_single, test_single, wrong, phase_error)


def secret_key_bits(found: Bounds, leaked_bits: float, eps_secret: float = EPS_SECRET) -> int:
    """The key length after `leaked_bits` were disclosed in all; 0 if there is no key."""
    return max(0, math.floor(found.secret_bits - leaked_bits - overhead_bits(eps_secret)))


def overhead_bits(eps_secret: float = EPS_SECRET) -> float:
    """Bits that privacy amplification costs, whatever the key length."""
    return 6 * math.log2(_ERROR_TERMS / eps_secret)


def pulses_for_a_key(
    counts: Tally, pulses: int, setup: Setup, leaked_per_click: float, eps_secret: float = EPS_SECRET
) -> float | None:
    """How many pulses yield a key at exactly these rates; None if no number is enough."""

    def secret(factor: float) -> bool:
        scaled = counts.scaled(factor)
        return secret_key_bits(bounds(scaled, setup, eps_secret), leaked_per_click * sum(scaled.key)) > 0

    low = 0.0
    high = 1.0
    while not secret(high):
        if high * pulses > _MAX_PULSES:
            return None
        low = high
        high = 2 * high
    while high - low > 0.005 * high:
        middle = (low + high) / 2
        low, high = (low, middle) if secret(middle) else (middle, high)
    return high * pulses


def _vacuum_and_single(clicks: Counts, setup: Setup, eps: float) -> tuple[float, float]:
    mu = setup.intensities
    low, high = _expectations(clicks, setup, eps)
    vacuum = _tau(0, setup) * (mu[DECOY] * low[VACUUM] - mu[VACUUM] * high[DECOY]) / (mu[DECOY] - mu[VACUUM])
    vacuum = max(0.0, vacuum)
    several = (mu[DECOY] ** 2 - mu[VACUUM] ** 2) / mu[SIGNAL] ** 2 * (high[SIGNAL] - vacuum / _tau(0, setup))
    single = _tau(1, setup) * mu[SIGNAL] * (low[DECOY] - high[VACUUM] - several)
    single /= mu[SIGNAL] * (mu[DECOY] - mu[VACUUM]) - mu[DECOY] ** 2 + mu[VACUUM] ** 2
    return vacuum, max(0.0, single)


def _expectations(counts: Counts, setup: Setup, eps: float) -> tuple[list[float], list[float]]:
    """Lower and upper bounds of each intensity's expected count, divided by e^-k p_k."""
    deviation = math.sqrt(sum(counts) / 2 * math.log(_ERROR_TERMS / eps))
    weights = [math.exp(k) / share for k, share in zip(setup.intensities, setup.shares, strict=True)]
    low = [weight * max(0.0, count - deviation) for weight, count in zip(weights, counts, strict=True)]
    high = [weight * (count + deviation) for weight, count in zip(weights, counts, strict=True)]
    return low, high


def _tau(photons: int, setup: Setup) -> float:
    """The probability that a pulse has this many photons, over all intensities."""
    return sum(
        share * math.exp(-k) * k**photons / math.factorial(photons)
        for k, share in zip(setup.intensities, setup.shares, strict=True)
    )


def _sampling(eps: float, rate: float, sampled: float, rest: float) -> float:
    """Returns the paper's gamma: by how much the error rate of the rest may exceed that of the sample.

    An error-free sample counts as half an error, because gamma is not defined at 0 and grows from there.
    """
    b = max(rate, 0.5 / sampled)
    total = sampled + rest
    product = sampled * rest
    spread = total * (1 - b) * b / (product * math.log(2))
    return math.sqrt(spread * math.log2(total / (product * (1 - b) * b) * (_ERROR_TERMS / eps) ** 2))
