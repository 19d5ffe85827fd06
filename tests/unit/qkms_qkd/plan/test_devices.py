"""The device classes of `qkms-kme plan` against published figures and independent calculations."""

import math
import random

import pytest

from qkms_qkd.bb84.decoy import GYS, figures
from qkms_qkd.plan.devices import Bb84, Beam, DataSheet, Mdi, RatePoint, Repeater, TwinField, repeaterless_bound


def rate(device, km, repeaters=0):
    """Secret bits per pulse, at a pulse rate of 1 Hz."""
    return device.performance(km, device.loss_db(km), repeaters).secret_bps


def test_bb84_is_that_of_the_simulated_links():
    device = Bb84(
        fibre_db_per_km=GYS.loss_db_per_km,
        pulse_rate_hz=1.0,
        detector_efficiency=GYS.receiver_efficiency,
        dark_counts=GYS.background_yield / 2,
        misalignment=GYS.misalignment,
        reconciliation=GYS.reconciliation,
    )
    for km in (0, 50, 100, 140):
        assert rate(device, km) == pytest.approx(figures(km).rate_vacuum_weak)


def test_twin_field_beats_the_repeaterless_bound_where_it_was_predicted():
    """Lucamarini et al. 2018 give 340 km for practical devices. The model crosses at 326 km: within 5%."""
    device = TwinField(pulse_rate_hz=1.0)
    crossing = next(km for km in range(100, 600) if rate(device, km) > repeaterless_bound(0.2 * km))
    assert crossing == pytest.approx(340, rel=0.05)


def test_twin_field_works_with_any_intensity():
    """The rate changes smoothly around 0.05, the decoy of other devices."""
    less, same, more = (rate(TwinField(intensity=photons), 200) for photons in (0.049, 0.05, 0.051))
    assert 0 < less < same < more


def test_a_station_that_measures_gives_keys_over_200_km():
    """Lo, Curty and Qi 2012 name this distance for detectors with an efficiency of 14.5% and many dark counts."""
    device = Mdi(pulse_rate_hz=1.0, detector_efficiency=0.145, dark_counts=3e-6, misalignment=0.015, intensity=0.2)
    assert rate(device, 200) > 0
    assert rate(device, 280) == 0


@pytest.mark.parametrize("arm", [0.5, 0.01])
def test_the_gain_of_a_measuring_station_is_that_of_its_detectors(arm):
    """Averages the clicks of four detectors over all phases; both parties sent bits in the basis of the key."""
    device = Mdi(dark_counts=1e-3, misalignment=0.0)
    light = arm * device.intensity
    silent = 1 - device.dark_counts

    def clicks(intensity):
        return 1 - silent * math.exp(-intensity)

    steps = 2_000
    different = equal = 0.0
    for step in range(steps):
        phase = 2 * math.pi * (step + 0.5) / steps
        # Different bits: each party's pulse is alone in its mode, and half of it reaches each detector there.
        one = clicks(light / 2)
        different += 4 * one**2 * (1 - one) ** 2
        # Equal bits: both pulses interfere in one mode; only dark counts fill the other.
        bright, dim = (clicks(light * (1 + sign * math.cos(phase))) for sign in (1, -1))
        dark = clicks(0.0)
        equal += 2 * dark * (1 - dark) * (bright * (1 - dim) + dim * (1 - bright))
    gain, errors = device.gain(arm)
    assert gain - errors == pytest.approx(different / steps / 2, rel=1e-6)
    assert errors == pytest.approx(equal / steps / 2, rel=1e-6)


def test_a_chain_of_repeaters_takes_as_long_as_one_that_is_played():
    """The usual approximation overestimates the attempts by at most a fifth for three repeaters."""
    device = Repeater(coupling=1.0, modes=1, fidelity=1.0, swap_success=0.6, swap_quality=1.0, memory_s=1e9)
    random_ = random.Random(7)
    loss_db = 40.0
    km = 200.0
    success = 10 ** (-loss_db / 4 / 10) / 2

    def attempts(levels):
        if not levels:
            return 1 + int(math.log(1 - random_.random()) / math.log(1 - success))
        spent = 0
        while True:
            spent += max(attempts(levels - 1), attempts(levels - 1))
            if random_.random() < device.swap_success:
                return spent

    played = sum(attempts(2) for _ in range(4_000)) / 4_000
    found = 1 / device.performance(km, loss_db, 3).secret_bps / (km / 4 / 2e5)
    assert 1.0 < found / played < 1.2


def test_memories_limit_repeaters_and_repeaters_beat_the_bound():
    good = Repeater(
        coupling=0.9, modes=1_000, fidelity=0.995, swap_success=0.95, swap_quality=0.998, memory_s=10.0
    )
    assert rate(good, 1_000, 7) > repeaterless_bound(200.0) * 1e9
    assert rate(Repeater(memory_s=1e-4), 1_000, 7) == 0


def test_a_satellite_at_1200_km_yields_kilohertz():
    """Liao et al. 2017 report this order for a beam of 10 µrad, a telescope of 1 m and 100 MHz."""
    device = Bb84(pulse_rate_hz=1e8, detector_efficiency=0.5, beam=Beam(other_db=8.0))
    assert 1e3 < device.performance(1_200, device.loss_db(1_200), 0).secret_bps < 1e4


def test_the_bound_of_a_lossless_and_of_a_halved_channel():
    assert repeaterless_bound(0.0) == math.inf
    assert repeaterless_bound(10 * math.log10(2)) == pytest.approx(1.0)


@pytest.mark.parametrize(
    ("protocol", "points", "db", "bps"),
    [
        ("bb84", {10: 1e5}, 10, 1e5),
        ("bb84", {10: 1e5}, 2, 1e5),
        ("bb84", {10: 1e5}, 20, 1e4),
        ("mdi", {10: 1e5}, 30, 1e3),
        ("twin-field", {10: 1e5}, 30, 1e4),
        ("bb84", {10: 1e5}, 30.01, 0),
        ("bb84", {20: 1e3, 10: 1e5}, 15, 1e4),
        ("bb84", {0: 1e5, 10: 1e5, 20: 1e3}, 15, 1e4),
        ("bb84", {10: 1e5, 20: 1e3}, 25, 1e2),  # the sheet falls faster than the law
        ("bb84", {10: 1e5, 20: 5e4}, 30, 5e3),  # and more slowly
    ],
)
def test_data_sheet_rate(protocol, points, db, bps):
    rates = tuple(RatePoint(db=loss, bps=stated) for loss, stated in points.items())
    sheet = DataSheet(rates=rates, max_db=30, protocol=protocol)
    assert sheet.performance(1.0, db, 0).secret_bps == pytest.approx(bps)


@pytest.mark.parametrize(("one", "other"), [(0.3, 0.3), (0.02, 0.2), (0.1, 0.0)])
def test_mdi_test_basis_matches_an_average_over_phases(one, other):
    """Both parties send the same diagonal state: clicks at one output are right, at different outputs wrong."""
    device = Mdi(dark_counts=1e-3, misalignment=0.02)
    steps = 500
    same = different = 0.0
    for step in range(steps):
        beat = math.sqrt(one * other) / 2 * math.cos(2 * math.pi * step / steps)
        left, right = (1 - 0.999 * math.exp(-(one + other) / 4 - sign * beat) for sign in (1, -1))
        same += ((left * (1 - right)) ** 2 + (right * (1 - left)) ** 2) / steps
        different += 2 * left * right * (1 - left) * (1 - right) / steps
    expected = (same + different, 0.98 * different + 0.02 * same)
    assert device.compute_test_gain(one, other) == pytest.approx(expected)


def test_mdi_with_a_dark_count_in_every_pulse_has_no_key():
    assert rate(Mdi(dark_counts=1.0), 10) == 0
