"""Channel loss, device classes and their secret key rates. Pure.

The models give the ideal rate, that of infinitely many pulses; `blocks` has the rate of finite blocks.

| kind | source of the formulas |
|---|---|
| bb84 | Ma, Qi, Zhao, Lo, Phys. Rev. A 72, 012326 (2005): `qkms_qkd.bb84.decoy` |
| mdi | Ma, Razavi, Phys. Rev. A 86, 062319 (2012), for equal arms |
| twin-field | Lucamarini, Yuan, Dynes, Shields, Nature 557, 400 (2018) |
| repeater | Sangouard, Simon, de Riedmatten, Gisin, Rev. Mod. Phys. 83, 33 (2011); Briegel, Duer, Cirac, Zoller, |
| | Phys. Rev. Lett. 81, 5932 (1998), for the quality of swapped pairs |
"""

import math
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal

import msgspec

from qkms_qkd.bb84.decoy import LinkParameters, binary_entropy, figures

FIBRE_DB_PER_KM = 0.2
LIGHT_KM_PER_S = 2.0e5
"""In fibre."""

Protocol = Literal["bb84", "mdi", "twin-field"]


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


@dataclass(frozen=True)
class Performance:
    """Secret bits per second, and the QBER (None where nothing arrives)."""

    secret_bps: float
    qber: float | None


class _Device(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, tag_field="kind"):
    fibre_db_per_km: float = FIBRE_DB_PER_KM
    """Attenuation of the fibre, for links without a measured loss."""

    def loss_db(self, km: float) -> float:
        """Loss over this distance."""
        return self.fibre_db_per_km * km

    def performance(self, km: float, loss_db: float, repeaters: int) -> Performance:
        """Key rate over a link of this length and loss."""
        raise NotImplementedError


class _Model(_Device, frozen=True, kw_only=True):
    block_s: float = 3600.0
    """Seconds of operation that make one block of key. With `inf`, the rate is the ideal one."""


class RatePoint(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A rate that a data sheet states."""

    db: float
    """Loss of the whole link."""
    bps: float
    """Secret bits per second at this loss."""


class DataSheet(_Device, frozen=True, kw_only=True, tag="data-sheet"):
    """A product, described by its vendor's secret key rates. These already include the cost of finite blocks."""

    rates: tuple[RatePoint, ...]
    """One or more rates, each at its loss."""
    max_db: float
    """Maximum loss of a link. Above it there is no key."""
    protocol: Protocol = "bb84"
    """The rate falls tenfold per 10 dB with `bb84` and `mdi`, and per 20 dB with `twin-field`."""
    qber: float | None = None
    """Typical QBER, for the report and for simulated KMEs."""

    def performance(self, km: float, loss_db: float, repeaters: int) -> Performance:
        """Key rate at this loss."""
        if loss_db > self.max_db:
            return Performance(0.0, None)
        return Performance(self._interpolate(loss_db), self.qber)

    def _interpolate(self, loss_db: float) -> float:
        points = sorted(self.rates, key=lambda point: point.db)
        if loss_db <= points[0].db:
            return points[0].bps  # detectors and post-processing saturate
        law = 1 / 20 if self.protocol == "twin-field" else 1 / 10
        decades_per_db = law
        for near, far in pairwise(points):
            decades_per_db = (math.log10(near.bps) - math.log10(far.bps)) / (far.db - near.db)
            if loss_db < far.db:
                return near.bps * math.pow(10, -decades_per_db * (loss_db - near.db))
        return points[-1].bps * math.pow(10, -max(law, decades_per_db) * (loss_db - points[-1].db))


class Bb84(_Model, frozen=True, kw_only=True, tag="bb84"):
    """Decoy-state BB84 between two sites, over fibre or with telescopes."""

    pulse_rate_hz: float = 1.0e9
    """Pulses that a source sends per second."""
    detector_efficiency: float = 0.2
    """Probability that a photon at the receiver is detected."""
    dark_counts: float = 1.0e-6
    """Probability of a dark count per pulse and detector."""
    misalignment: float = 0.01
    """Probability that a detected photon gives the wrong bit."""
    reconciliation: float = 1.16
    """Bits that error correction discloses, as a multiple of the Shannon limit."""
    beam: Beam | None = None
    """Telescopes, for a free-space or satellite link. Without them the link is a fibre."""

    def loss_db(self, km: float) -> float:
        """Loss over this distance."""
        return self.beam.loss_db(km) if self.beam is not None else self.fibre_db_per_km * km

    @property
    def parameters(self) -> LinkParameters:
        """The model's parameters for this device, on a fibre of 1 dB per km, so that a length equals a loss."""
        return LinkParameters(
            loss_db_per_km=1.0,
            receiver_efficiency=self.detector_efficiency,
            background_yield=2 * self.dark_counts,
            misalignment=self.misalignment,
            reconciliation=self.reconciliation,
        )

    def performance(self, km: float, loss_db: float, repeaters: int) -> Performance:
        """Key rate over a link of this length and loss."""
        found = figures(loss_db, self.parameters)
        return Performance(found.rate_vacuum_weak * self.pulse_rate_hz, found.qber)


class Mdi(_Model, frozen=True, kw_only=True, tag="mdi"):
    """Measurement-device-independent QKD: both sites send to an untrusted measuring station halfway."""

    pulse_rate_hz: float = 1.0e9
    """Pulses that a source sends per second."""
    detector_efficiency: float = 0.6
    """Probability that a photon at the receiver is detected."""
    dark_counts: float = 1.0e-7
    """Probability of a dark count per pulse and detector."""
    misalignment: float = 0.01
    """Probability that a detected photon gives the wrong bit."""
    reconciliation: float = 1.16
    """Bits that error correction discloses, as a multiple of the Shannon limit."""
    intensity: float = 0.3
    """Mean number of photons per pulse."""

    def performance(self, km: float, loss_db: float, repeaters: int) -> Performance:
        """Key rate over a link of this length and loss."""
        arm = self.detector_efficiency * transmittance(loss_db / 2)
        dark = self.dark_counts
        singles = (1 - dark) ** 2 * (arm**2 / 2 + (4 * arm - 3 * arm**2) * dark + 4 * (1 - arm) ** 2 * dark**2)
        wrong = 0.5 * singles - (0.5 - self.misalignment) * (1 - dark**2) * arm**2 / 2
        gain, errors = self.gain(arm)
        if gain <= 0 or singles <= 0:
            return Performance(0.0, None)
        secret = (self.intensity * math.exp(-self.intensity)) ** 2 * singles * (1 - error_entropy(wrong / singles))
        rate = secret - self.reconciliation * gain * error_entropy(errors / gain)
        return Performance(max(0.0, rate) * self.pulse_rate_hz, errors / gain)

    def gain(self, arm: float) -> tuple[float, float]:
        """Probability of a successful measurement per pulse, and of a successful one with a wrong bit."""
        dark = self.dark_counts
        light = arm * self.intensity
        bessel = 1 + _bessel_excess(light)
        right = 2 * (1 - dark) ** 2 * math.exp(-light) * (1 - (1 - dark) * math.exp(-light / 2)) ** 2
        left = 2 * dark * (1 - dark) ** 2 * math.exp(-light) * (bessel - (1 - dark) * math.exp(-light))
        return right + left, self.misalignment * right + (1 - self.misalignment) * left

    def compute_test_gain(self, one: float, other: float) -> tuple[float, float]:
        """Like `gain`, in the test basis. The arguments are each party's mean number of detected photons."""
        silent = (1 - self.dark_counts) * math.exp(-(one + other) / 4)
        click = 1 - silent
        overlap = math.sqrt(one * other)
        both = _bessel_excess(overlap)
        half = _bessel_excess(overlap / 2)
        gain = 2 * silent**2 * (2 * click**2 - 4 * silent * half + both)
        return gain, gain / 2 - (1 - 2 * self.misalignment) * silent**2 * both


class TwinField(_Model, frozen=True, kw_only=True, tag="twin-field"):
    """Twin-field QKD: both sites send to an untrusted station halfway, where single photons interfere."""

    pulse_rate_hz: float = 1.0e9
    """Pulses that a source sends per second."""
    detector_efficiency: float = 0.3
    """Probability that a photon at the receiver is detected."""
    dark_counts: float = 1.0e-8
    """Probability of a dark count per pulse and detector."""
    misalignment: float = 0.03
    """Probability that a detected photon gives the wrong bit."""
    reconciliation: float = 1.15
    """Bits that error correction discloses, as a multiple of the Shannon limit."""
    intensity: float = 0.4
    """Mean number of photons per pulse."""
    phase_slices: int = 16
    """Number of slices into which the random phase is divided."""

    @property
    def parameters(self) -> LinkParameters:
        """The equivalent BB84 device for one phase slice, on a fibre of 1 dB per km."""
        width = 2 * math.pi / self.phase_slices
        spread = 0.5 - math.sin(width) / (2 * width)  # errors from phases that differ within a slice
        return LinkParameters(
            loss_db_per_km=1.0,
            receiver_efficiency=self.detector_efficiency,
            background_yield=2 * self.dark_counts,
            misalignment=self.misalignment + spread,
            signal=self.intensity,
            decoy=self.intensity / 2,  # the rate is that of infinitely many decoys
            reconciliation=self.reconciliation,
        )

    def performance(self, km: float, loss_db: float, repeaters: int) -> Performance:
        """Key rate over a link of this length and loss: that of BB84 over half of it, in one phase slice."""
        found = figures(loss_db / 2, self.parameters)
        return Performance(found.rate_infinite_decoys / self.phase_slices * self.pulse_rate_hz, found.qber)


class Repeater(_Model, frozen=True, kw_only=True, tag="repeater"):
    """Stations with quantum memories that swap entanglement; they need not be trusted.

    The defaults are an assumption about hardware that does not exist yet, `docs/qkd/planning.md` has others.
    """

    coupling: float = 0.5
    """Probability that a memory's photon enters the fibre and is detected, without the fibre's loss."""
    modes: int = 100
    """Number of multiplexed modes: simultaneous attempts to entangle two neighbours."""
    fidelity: float = 0.98
    """Fidelity of a new entangled pair between neighbours."""
    swap_success: float = 0.5
    """Probability that entanglement swapping succeeds."""
    swap_quality: float = 0.99
    """Factor by which each swap reduces the purity of a pair."""
    memory_s: float = 1.0
    """Coherence time (1/e) of a quantum memory."""
    reconciliation: float = 1.16
    """Bits that error correction discloses, as a multiple of the Shannon limit."""

    def performance(self, km: float, loss_db: float, repeaters: int) -> Performance:
        """Key rate over a link of this length and loss, with this number of stations in between."""
        pair_s, error = self.compute_pairs(km, loss_db, repeaters)
        if pair_s == math.inf:
            return Performance(0.0, None)
        secret = 1 - (1 + self.reconciliation) * error_entropy(error)
        return Performance(max(0.0, secret) / pair_s, error)

    def compute_pairs(self, km: float, loss_db: float, repeaters: int) -> tuple[float, float]:
        """Seconds per entangled pair between both ends, and the error rate of these pairs."""
        spans = repeaters + 1
        levels = spans.bit_length() - 1
        one = self.coupling**2 * transmittance(loss_db / spans) / 2  # half of all Bell states are recognised
        success = -math.expm1(self.modes * math.log1p(-one))
        if success == 0:
            return math.inf, 0.5
        attempts = (3 / (2 * self.swap_success)) ** levels / success
        pair_s = attempts * km / spans / LIGHT_KM_PER_S
        kept = math.exp(-pair_s / self.memory_s)
        purity = kept * self.swap_quality ** (spans - 1) * ((4 * self.fidelity - 1) / 3) ** spans
        return pair_s, (1 - purity) / 2


Device = Bb84 | Mdi | TwinField | Repeater | DataSheet


def error_entropy(error: float) -> float:
    """Binary entropy of an estimated error rate, which is first limited to the range from 0 to one half."""
    return binary_entropy(min(0.5, max(0.0, error)))


def _bessel_excess(x: float) -> float:
    """The modified Bessel function of order 0, minus 1, for the small arguments of weak pulses."""
    term = 1.0
    total = 0.0
    for number in range(1, 30):
        term *= (x / 2 / number) ** 2
        total += term
    return total
