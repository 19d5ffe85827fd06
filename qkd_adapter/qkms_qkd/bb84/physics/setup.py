"""The setup that Alice and Bob agreed on: source, fibre, detectors, and the shares of intensities and bases.

Pure. Arrays hold intensities and bases as the small integers named here. The bases are those of Lim et al. (Phys.
Rev. A 89, 022307, 2014), named for their purpose: the key basis is their X; the test basis, whose bits are all
published, is their Z.
"""

import math
from dataclasses import dataclass

from qkms_qkd.bb84.decoy import GYS, LinkParameters

SIGNAL = 0
DECOY = 1
VACUUM = 2
INTENSITY_NAMES = ("signal", "decoy", "vacuum")
KEY_BASIS = 0
TEST_BASIS = 1


@dataclass(frozen=True, slots=True)
class Setup:
    """The parameters of a simulated link.

    Attributes:
        signal_share: The probability that a pulse has the signal intensity.
        decoy_share: The probability of the decoy intensity. The remaining pulses are vacuum.
        key_basis_share: The probability with which each party, independently, chooses the key basis.
        dead_time_pulses: For how many pulses both detectors are blind after a click.
        pulse_rate_hz: It affects only currents and rates per second.
    """

    length_km: float
    link: LinkParameters = GYS
    signal_share: float = 0.4
    decoy_share: float = 0.4
    key_basis_share: float = 0.6
    dead_time_pulses: int = 0
    pulse_rate_hz: float = 2e6

    def __post_init__(self) -> None:
        if not (self.length_km >= 0 and math.isfinite(self.length_km)):
            raise ValueError(f"length_km must be 0 km or more, not {self.length_km}")
        if not (self.signal_share > 0 and self.decoy_share > 0 and self.signal_share + self.decoy_share < 1):
            raise ValueError("signal_share and decoy_share must be above 0 and add up to less than 1")
        if not 0 < self.key_basis_share < 1:
            raise ValueError(f"key_basis_share must lie between 0 and 1, not {self.key_basis_share}")
        if self.dead_time_pulses < 0:
            raise ValueError(f"dead_time_pulses must be 0 or more, not {self.dead_time_pulses}")
        if not 0 < self.link.decoy < self.link.signal:
            raise ValueError("the decoy intensity must be above 0 and below the signal intensity")

    @property
    def intensities(self) -> tuple[float, float, float]:
        """Mean photons per pulse of signal, decoy and vacuum."""
        return self.link.signal, self.link.decoy, 0.0

    @property
    def shares(self) -> tuple[float, float, float]:
        """The probabilities of signal, decoy and vacuum."""
        return self.signal_share, self.decoy_share, 1.0 - self.signal_share - self.decoy_share

    @property
    def fibre(self) -> float:
        """The probability that a photon survives the fibre."""
        return math.pow(10.0, -self.link.loss_db_per_km * self.length_km / 10)

    @property
    def efficiency(self) -> float:
        """The probability that a photon sent is detected."""
        return self.fibre * self.link.receiver_efficiency

    @property
    def dark_count(self) -> float:
        """The probability of a dark count per detector and pulse: two of them make the background yield."""
        return 1.0 - math.sqrt(1.0 - self.link.background_yield)


def photon_numbers(intensity: float) -> list[float]:
    """The Poisson probabilities of 0, 1, 2 ... photons; the last one holds the tail, below 1e-16."""
    probability = math.exp(-intensity)
    found = [probability]
    while (rest := 1.0 - math.fsum(found)) > 1e-16 and probability > 1e-18:
        probability *= intensity / len(found)
        found.append(probability)
    found[-1] += max(0.0, rest)
    return found
