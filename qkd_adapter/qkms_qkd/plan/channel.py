"""What light loses between two sites, and the most that devices without a repeater can make of the rest. Pure."""

import math

import msgspec

FIBRE_DB_PER_KM = 0.2
LIGHT_KM_PER_S = 2.0e5
"""In fibre."""


class Beam(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[devices.NAME.beam]: telescopes, for free-space and satellite links."""

    divergence_urad: float = 10.0
    """Full angle at which the beam spreads."""
    aperture_m: float = 1.0
    """Diameter of the receiving telescope."""
    other_db: float = 6.0
    """Loss by atmosphere, turbulence and pointing."""

    def loss_db(self, km: float) -> float:
        """Loss over this distance: the telescope catches its share of the beam's area."""
        width_m = self.divergence_urad * 1e-6 * km * 1e3
        caught = min(1.0, (self.aperture_m / width_m) ** 2) if width_m > 0 else 1.0
        return self.other_db - 10 * math.log10(caught)


def transmittance(loss_db: float) -> float:
    """The share of photons that arrive."""
    return math.pow(10, -loss_db / 10)


def repeaterless_bound(loss_db: float) -> float:
    """Secret bits per pulse that no device can exceed without a repeater.

    Pirandola, Laurenza, Ottaviani, Banchi, "Fundamental limits of repeaterless quantum communications", Nature
    Communications 8, 15043 (2017): -log2(1 - transmittance).
    """
    share = transmittance(loss_db)
    return math.inf if share >= 1 else -math.log1p(-share) / math.log(2)
