"""The planner's rates for finite blocks."""

import math

import pytest
from msgspec.structs import replace

from qkms_qkd.bb84.decoy import binary_entropy
from qkms_qkd.plan.blocks import bound_mdi_singles, compute_rate
from qkms_qkd.plan.devices import Bb84, Mdi, Repeater, TwinField

LINKS = [(Bb84(), 0), (Mdi(), 0), (TwinField(), 0), (Repeater(), 3)]


@pytest.mark.parametrize(("device", "repeaters"), LINKS)
def test_rate_grows_with_the_block_up_to_the_ideal(device, repeaters):
    rates = [compute_rate(replace(device, block_s=s), 100, 20, repeaters) for s in (1e-3, 600, 3600, math.inf)]
    assert 0 == rates[0] < rates[1] < rates[2] < rates[3] == device.performance(100, 20, repeaters).secret_bps


@pytest.mark.parametrize(("device", "repeaters"), LINKS)
def test_rate_falls_with_loss(device, repeaters):
    rates = [compute_rate(device, 100, db, repeaters) for db in range(0, 1000, 2)]
    assert rates == sorted(rates, reverse=True)
    assert rates[-1] == 0


def test_block_ends_with_the_hours_of_operation():
    short = compute_rate(Bb84(), 100, 25, hours=0.01)
    assert 0 < short == compute_rate(Bb84(block_s=36), 100, 25) < compute_rate(Bb84(), 100, 25)


@pytest.mark.parametrize(
    ("device", "arm", "signal", "kept"),
    [(Bb84(), 0.2 * 0.1, 0.48, (0.4, 0.4)), (TwinField(), 0.3 * 0.1**0.5, 0.4, (0.16 / 16, 0.16 / 16))],
)
def test_long_block_keeps_the_single_photons_of_the_key_basis(device, arm, signal, kept):
    """Decoy bounds cost a few percent against knowing the single photons exactly."""
    device = replace(device, pulse_rate_hz=1e14, dark_counts=1e-12)
    entropy = binary_entropy(device.parameters.misalignment)
    exact = 0.0
    for share, mean in zip(kept, (signal, signal * 0.05 / 0.48), strict=True):
        singles = arm * mean * math.exp(-mean)
        clicks = -math.expm1(-arm * mean)
        exact += 0.6**2 * share * (singles * (1 - entropy) - device.reconciliation * clicks * entropy)
    assert 0.85 < compute_rate(device, 50, 10) / 1e14 / exact < 1


def test_mdi_bounds_hold_and_tighten():
    device = Mdi(dark_counts=1e-12)
    arm = 0.6 * 0.1
    short, long = (bound_mdi_singles(device, 20, pulses) for pulses in (1e12, 1e20))
    assert 0 < short.yield_ < long.yield_ < arm**2 / 2 < 1.05 * long.yield_
    assert short.error > long.error > device.misalignment
    assert long.error < 0.04
