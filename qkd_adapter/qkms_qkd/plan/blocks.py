"""Secret key rates from blocks of finite length. Pure.

Each block pays for its decoys, its test basis and the statistical uncertainty of both. All devices choose
intensities and bases as the simulated BB84 links do (`Setup`). The counts are the expected ones, and the results
are estimates for planning, not security proofs.

| kind | method |
|---|---|
| bb84 | Lim, Curty, Walenta, Xu, Zbinden, Phys. Rev. A 89, 022307 (2014): `bb84.distillation.finite_key` |
| twin-field | the same over half of the link, for the pulses whose phase slices and intensities match |
| mdi | vacuum and weak decoy with standard errors, after Ma, Fung, Razavi, arXiv:1210.3929 |
| repeater | a random sample of the pairs, after Tomamichel, Lim, Gisin, Renner, arXiv:1103.4130 |
"""

import math
from dataclasses import replace

from qkms_qkd.bb84.decoy import BACKGROUND_ERROR, GYS, SinglePhotons
from qkms_qkd.bb84.distillation.finite_key import EPS_SECRET, bounds, overhead_bits, secret_key_bits
from qkms_qkd.bb84.distillation.tally import Counts, Tally
from qkms_qkd.bb84.distillation.verification import VALUE_BITS
from qkms_qkd.bb84.physics.setup import Setup
from qkms_qkd.plan.devices import Bb84, DataSheet, Device, Mdi, Repeater, TwinField, error_entropy, transmittance

_SETUP = Setup(length_km=0.0)
_KEY_SHARE, _TEST_SHARE = _SETUP.key_basis_share**2, (1 - _SETUP.key_basis_share) ** 2
"""Probabilities that both parties choose the key basis, and the test basis."""
_DECOY_PER_SIGNAL = GYS.decoy / GYS.signal
_STANDARD_ERRORS = math.sqrt(-2 * math.log(EPS_SECRET))
"""A normal distribution exceeds this many standard errors with a probability below EPS_SECRET."""


def compute_rate(device: Device, km: float, loss_db: float, repeaters: int = 0, hours: float = 24.0) -> float:
    """Secret bits per second while the link operates. A block ends with the day's `hours` of operation."""
    ideal = device.performance(km, loss_db, repeaters).secret_bps
    if isinstance(device, DataSheet) or device.block_s == math.inf or not ideal:
        return ideal
    seconds = min(device.block_s, hours * 3600)
    match device:
        case Bb84():
            setup = replace(_SETUP, length_km=loss_db, link=device.parameters)
            bits = _count_decoy_bits(setup, device.pulse_rate_hz * seconds)
        case TwinField():
            bits = _count_twin_field_bits(device, loss_db, device.pulse_rate_hz * seconds)
        case Mdi():
            bits = _count_mdi_bits(device, loss_db, device.pulse_rate_hz * seconds)
        case Repeater():
            pair_s, error = device.compute_pairs(km, loss_db, repeaters)
            bits = _count_pair_bits(seconds / pair_s, error, device.reconciliation)
    return min(ideal, max(0.0, bits) / seconds)


def expect_tally(setup: Setup, pulses: float) -> Tally:
    """The mean counts of this many pulses."""
    link = setup.link

    def count(basis_share: float, photon_weight: float, background_weight: float) -> Counts:
        signal, decoy, vacuum = (
            pulses
            * basis_share
            * share
            * (background_weight * link.background_yield - photon_weight * math.expm1(-setup.efficiency * mean))
            for mean, share in zip(setup.intensities, setup.shares, strict=True)
        )
        return signal, decoy, vacuum

    key = setup.key_basis_share**2
    test = (1 - setup.key_basis_share) ** 2
    return Tally(count(key, 1, 1), count(test, 1, 1), count(test, link.misalignment, BACKGROUND_ERROR))


def bound_mdi_singles(device: Mdi, loss_db: float, pulses: float) -> SinglePhotons:
    """The minimum yield and maximum error of two single photons, from the test basis of this many pulses."""
    arm = device.detector_efficiency * transmittance(loss_db / 2)
    signal = device.intensity
    decoy = device.intensity * _DECOY_PER_SIGNAL
    shares = dict(zip((signal, decoy, 0.0), _SETUP.shares, strict=True))

    def bound(mean: float, errors: bool, side: int) -> float:
        """Bounds the sum of mean^(n+m) / (n! m!) Y(n, m) over n, m >= 1 from below (-1) or above (+1)."""
        total = 0.0
        for one, other, sign in ((mean, mean, 1), (mean, 0.0, -1), (0.0, mean, -1), (0.0, 0.0, 1)):
            gain = max(0.0, device.compute_test_gain(arm * one, arm * other)[errors])
            sent = pulses * _TEST_SHARE * shares[one] * shares[other]
            total += math.exp(one + other) * (sign * gain + side * _STANDARD_ERRORS * math.sqrt(gain / sent))
        return total

    # This combination cancels the terms of three photons; those of more photons only lower it.
    singles = signal**3 * bound(decoy, errors=False, side=-1) - decoy**3 * bound(signal, errors=False, side=1)
    singles /= (signal * decoy) ** 2 * (signal - decoy)
    if singles <= 0:
        return SinglePhotons(0.0, BACKGROUND_ERROR)
    return SinglePhotons(singles, bound(decoy, errors=True, side=1) / (decoy**2 * singles))


def _count_decoy_bits(setup: Setup, pulses: float) -> float:
    tally = expect_tally(setup, pulses)
    if sum(tally.test) < 1:
        return 0.0
    leaked = setup.link.reconciliation * error_entropy(tally.qber or 0.0) * sum(tally.key)
    return secret_key_bits(bounds(tally, setup), leaked + VALUE_BITS)


def _count_twin_field_bits(device: TwinField, loss_db: float, pulses: float) -> float:
    link = replace(device.parameters, decoy=device.intensity * _DECOY_PER_SIGNAL)
    matching = sum(share**2 for share in _SETUP.shares)
    setup = replace(
        _SETUP,
        length_km=loss_db / 2,
        link=link,
        signal_share=_SETUP.signal_share**2 / matching,
        decoy_share=_SETUP.decoy_share**2 / matching,
    )
    return _count_decoy_bits(setup, pulses * matching / device.phase_slices)


def _count_mdi_bits(device: Mdi, loss_db: float, pulses: float) -> float:
    if pulses < 1:
        return 0.0
    singles = bound_mdi_singles(device, loss_db, pulses)
    gain, errors = device.gain(device.detector_efficiency * transmittance(loss_db / 2))
    single_gain = (device.intensity * math.exp(-device.intensity)) ** 2 * singles.yield_
    leaked = device.reconciliation * gain * error_entropy(errors / gain)
    secret = single_gain * (1 - error_entropy(singles.error)) - leaked
    return pulses * _KEY_SHARE * _SETUP.signal_share**2 * secret - VALUE_BITS - overhead_bits()


def _count_pair_bits(pairs: float, error: float, reconciliation: float) -> float:
    key = pairs * _KEY_SHARE
    test = pairs * _TEST_SHARE
    if test < 1:
        return 0.0
    deviation = math.sqrt((key + test) / (key * test) * (test + 1) / test * math.log(2 / EPS_SECRET))
    secret = 1 - error_entropy(error + deviation) - reconciliation * error_entropy(error)
    return key * secret - VALUE_BITS - overhead_bits()
