"""A KME's link with keys distilled from simulated pulses, called directly and in real processes."""

import asyncio
import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import pytest

from basics.eventually import until
from kmes.kme_network import KmeNetwork
from qkd_rigs.bb84_runs import GOOD_LINK
from qkms_qkd.bb84.physics.pulses import seeded_bits
from qkms_qkd.kme.faults import Faults
from qkms_qkd.kme.link import pulse_production
from qkms_qkd.kme.link.pulse_production import PulseProduction

pytestmark = pytest.mark.slow

RATE = 300_000.0
"""Pulses per second: a block of a second gives a key."""


@pytest.fixture(autouse=True)
def _known_physics(monkeypatch: pytest.MonkeyPatch) -> None:
    """Seeds the clicks and Alice's bits, so that they are the same in each run of a test.

    Error correction fails for about one block in two thousand, depending on both.
    """
    seeded = np.random.default_rng
    seeds = itertools.count()
    monkeypatch.setattr(pulse_production, "system_bits", seeded_bits(seeded(99)))
    monkeypatch.setattr(np.random, "default_rng", lambda *seed: seeded(*seed or (next(seeds),)))


def link(rate: float = RATE) -> PulseProduction:
    return PulseProduction(0.0, rate, 0.11, 0.0, 0.0005, GOOD_LINK.link)


async def block(production: PulseProduction, until_s: float, room: int = 1000) -> list[bytes]:
    """Ends a block at this time, waits until it is distilled, and takes its keys."""
    assert await production.distil(256, room, until_s) == []
    await idle(production)
    return await production.distil(256, room, until_s)


async def idle(production: PulseProduction) -> None:
    while True:
        if production.idle:
            return
        await asyncio.sleep(0.01)


async def test_blocks_become_keys() -> None:
    production = link()
    keys = await block(production, 1.0) + await block(production, 2.0)
    assert len(keys) == len(set(keys)) > 5
    assert {len(key) for key in keys} == {32}
    assert production.discarded_blocks == 0
    assert production.quality.qber == pytest.approx(0.003, abs=0.002)
    assert production.quality.skr_bps > 256
    assert production.quality.secure


async def test_an_eavesdropper_costs_only_the_blocks_under_attack() -> None:
    production = link()
    production.set_faults(Faults(intercept_resend=1.0), 0.0)
    assert await block(production, 1.0) == []
    assert production.discarded_blocks == 1
    assert "QBER_TOO_HIGH" in production.discard_reason
    assert production.quality.qber == pytest.approx(0.25, abs=0.02)
    assert (production.quality.skr_bps, production.quality.secure) == (0.0, False)
    production.set_faults(Faults(), 1.0)
    assert len(await block(production, 2.0)) > 2


async def test_faults_affect_only_pulses_sent_while_they_are_active() -> None:
    production = link()
    production.set_faults(Faults(extra_misalignment=0.1), 0.5)
    await block(production, 1.0)
    assert production.quality.qber == pytest.approx(0.053, abs=0.006)


async def test_pulses_sent_into_a_cut_fibre_are_in_no_block() -> None:
    production = link()
    production.set_faults(Faults(cut=True), 0.0)
    assert production.quality.qber is None
    assert await production.distil(256, 10, 50.0) == []
    assert production.idle
    production.set_faults(Faults(), 50.0)
    assert len(await block(production, 51.0)) > 2
    assert production.quality.qber == pytest.approx(0.003, abs=0.002)


async def test_the_reason_says_what_a_short_block_lacks() -> None:
    production = link()
    assert await block(production, 0.001) == []
    assert "NO_SECRET_BITS" in production.discard_reason


async def test_a_block_has_its_minimum_length() -> None:
    production = link()
    working = []
    for now_s in (0.0004, 0.0006):
        await production.distil(256, 10, now_s)
        working.append(not production.idle)
    assert working == [False, True]
    await idle(production)


async def test_a_restart_discards_the_block_in_progress() -> None:
    production = link()
    await production.distil(256, 10, 1.0)
    production.restart(1.5)
    await idle(production)
    assert await production.distil(256, 10, 1.5) == []
    assert len(await block(production, 2.5)) > 2


async def test_without_room_keys_are_lost() -> None:
    production = link()
    assert len(await block(production, 1.0, room=1)) == 1


async def test_the_size_of_a_block_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the limit, this block would have 10^14 pulses."""
    monkeypatch.setattr(pulse_production, "MAX_CLICKS", 1000)
    production = link(rate=1e12)
    assert await block(production, 100.0) == []
    assert "NO_SECRET_BITS" in production.discard_reason


async def test_without_authentication_keys_there_are_no_more_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pulse_production, "PRESHARED_BLOCKS", 2)
    production = link()
    # The first two blocks are too short for a key, or have too many errors by chance.
    for end, is_spent in ((0.001, False), (0.002, False), (1.0, True), (2.0, True)):
        assert await block(production, end) == []
        assert ("pre-shared" in production.discard_reason) is is_spent
    assert production.discarded_blocks == 4


async def test_keys_do_not_follow_from_the_generator_of_the_simulation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two links with the same state of numpy's generator: the same pulses click, but the keys differ."""
    seeded = np.random.default_rng
    monkeypatch.setattr(np.random, "default_rng", lambda: seeded(7))
    one, other = link(), link()
    first = await block(one, 1.0)
    second = await block(other, 1.0)
    assert one.quality.qber == pytest.approx(other.quality.qber, abs=0.001)
    assert first
    assert not set(first) & set(second)


@pytest.mark.cluster
def test_two_kmes_report_the_measurements_of_the_pulses(tmp_path: Path) -> None:
    """Blocks of a quarter of a second: too few clicks for a key, but enough to detect an eavesdropper.

    A block lasts longer if the KME is busy, but not the ten seconds that a key takes. A block is also discarded
    if error correction fails.
    """
    with pulses_between(tmp_path, "length_km = 25.0\npulse_rate_hz = 2.0e7\nblock_s = 0.25\n") as network:
        until(lambda: qber(network) is not None, "a block is measured")
        assert qber(network) == pytest.approx(0.033, abs=0.03)
        until(lambda: "NO_SECRET_BITS" in last_reason(network), "a block has no secret bits")
        network.set_faults("kme-1", "kme-2", intercept_resend=1.0)
        until(lambda: (qber(network) or 0) == pytest.approx(0.265, abs=0.06), "Eve is measured")
        until(lambda: "QBER_TOO_HIGH" in last_reason(network), "the block is discarded for it")
        assert network.stored("kme-1", "kme-2") == 0


@pytest.mark.cluster
@pytest.mark.soak(reason="the other tests of this file distil keys in one process")
def test_two_kmes_share_keys_of_simulated_pulses(tmp_path: Path) -> None:
    """Blocks of two seconds. Each takes more than a second of computing on an idle core."""
    with pulses_between(tmp_path, "length_km = 0\npulse_rate_hz = 5.0e7\nblock_s = 2.0\n") as network:
        for here, there in (("kme-1", "kme-2"), ("kme-2", "kme-1")):
            until(lambda here=here, there=there: network.stored(here, there) >= 5, f"five keys at {here}")
        assert qber(network) == pytest.approx(0.033, abs=0.003)


@contextmanager
def pulses_between(folder: Path, optics: str) -> Iterator[KmeNetwork]:
    network = KmeNetwork(folder, 2, optics=optics, link='model = "pulses"\n')
    try:
        network.start()
        yield network
    finally:
        network.stop_all()


def qber(network: KmeNetwork) -> float | None:
    """The link as seen by the end that does not run the model."""
    found: float | None = network.admin_links("kme-2")["kme-1"]["qber"]
    return found


def last_reason(network: KmeNetwork) -> str:
    reasons = [line["reason"] for line in network.log("kme-1") if line["event"] == "link.block_discarded"]
    return str(reasons[-1]) if reasons else ""
