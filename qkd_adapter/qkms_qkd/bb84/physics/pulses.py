"""Pulse-by-pulse simulation of a link: which pulses click, and what Alice and Bob record of them.

Only clicks are drawn, yet their joint distribution is exactly that of drawing every pulse. Pulses are independent,
and each falls into one of the `cells` or stays silent. In a stretch of N pulses the number of clicks is therefore
binomial, their cells are multinomial, their positions a uniform subset of N, and the order of the cells a uniform
arrangement. The rest is drawn per click: bases, bits, and the detector each photon reached. Dead time is then
applied to the sequence of clicks, across stretches. The clicks of one stretch bound the memory. `simulate.naive`
draws the same physics pulse by pulse; a test compares the two.

Randomness: `rng` draws nature, Bob's random choices, the eavesdropper's and the bases. `bits` gives Alice's bits,
the only secret among them. In simulations both may come from one seed. For keys that are handed out, `bits` must
be the operating system's generator: PCG64 is no cipher, and bases and positions are published, so an attacker who
reconstructs its state from them must not find the key in it.

Not modelled: afterpulses, jitter, drift, detectors of unequal efficiency.
"""

import math
from collections.abc import Callable, Iterator

import numpy as np
from numpy.typing import NDArray

from qkms_qkd.bb84.physics.attacks import Attack, State
from qkms_qkd.bb84.physics.cells import Cells, cells
from qkms_qkd.bb84.physics.records import Bits, Detections, Preparations
from qkms_qkd.bb84.physics.setup import Setup

BitSource = Callable[[int], Bits]
"""Returns this many independent fair bits, one per byte."""

STRETCH_CLICKS = 1 << 17
"""Expected clicks per stretch: they take about ten megabytes, however many pulses that is."""


def seeded_bits(rng: np.random.Generator) -> BitSource:
    """Reproducible bits, for simulations only."""
    return lambda count: np.unpackbits(np.frombuffer(rng.bytes((count + 7) // 8), dtype=np.uint8), count=count)


def transmit(
    setup: Setup,
    attack: Attack,
    pulses: int,
    rng: np.random.Generator,
    bits: BitSource,
    stretch_clicks: int = STRETCH_CLICKS,
) -> Iterator[tuple[Preparations, Detections]]:
    """Sends `pulses` pulses and yields both parties' records, stretch by stretch."""
    table = cells(setup, attack)
    stretch_pulses = math.ceil(stretch_clicks / max(float(table.probability.sum()), stretch_clicks / pulses))
    busy_until = 0
    for start in range(0, pulses, stretch_pulses):
        number = min(stretch_pulses, pulses - start)
        position, label, sent = _clicks(table, number, rng)
        position += start
        if setup.dead_time_pulses:
            live, busy_until = ready(position, setup.dead_time_pulses, busy_until)
            position = position[live]
            label = label[live]
        yield _records(setup, table, position, label, sent, number, rng, bits)


def _clicks(
    table: Cells, pulses: int, rng: np.random.Generator
) -> tuple[NDArray[np.int64], NDArray[np.intp], tuple[int, int, int]]:
    """The positions of the clicks, the cell of each, and the number of pulses of each intensity."""
    any_click = float(table.probability.sum())
    clicks = int(rng.binomial(pulses, min(1.0, any_click)))
    by_cell = rng.multinomial(clicks, table.probability / any_click) if clicks else np.zeros_like(table.detected)
    silent = rng.multinomial(pulses - clicks, table.silent / table.silent.sum())
    signal, decoy, vacuum = (int(by_cell[table.intensity == k].sum() + silent[k]) for k in range(3))
    label = rng.permutation(np.repeat(np.arange(by_cell.size), by_cell))
    return _positions(pulses, clicks, rng), label, (signal, decoy, vacuum)


def _positions(pulses: int, clicks: int, rng: np.random.Generator) -> NDArray[np.int64]:
    """A uniform subset of the pulses, ascending: drawn one by one, ignoring repetitions."""
    if clicks > pulses // 4:
        return np.sort(rng.choice(pulses, clicks, replace=False)).astype(np.int64)
    found = np.unique(rng.integers(pulses, size=clicks))
    while found.size < clicks:
        found = np.union1d(found, rng.integers(pulses, size=clicks - found.size))
    return found


def ready(position: NDArray[np.int64], dead_time: int, busy_until: int) -> tuple[NDArray[np.bool_], int]:
    """Returns which clicks (ascending) find the detectors ready, and the first pulse after the last dead time.

    A click is certainly live if no other came within the dead time before it. From there each live click leads to
    the first one after its dead time. All such chains are followed at once."""
    live = np.zeros(position.size, dtype=np.bool_)
    first = int(np.searchsorted(position, busy_until))
    if first == position.size:
        return live, busy_until
    following = np.searchsorted(position, position + dead_time, side="right")
    fresh = np.diff(position[first:], prepend=position[first] - dead_time - 1) > dead_time
    frontier = np.flatnonzero(fresh) + first
    while frontier.size:
        live[frontier] = True
        frontier = following[frontier]
        frontier = frontier[frontier < position.size]
        frontier = frontier[~live[frontier]]
    return live, int(position[live][-1]) + dead_time + 1


def _records(
    setup: Setup,
    table: Cells,
    position: NDArray[np.int64],
    label: NDArray[np.intp],
    sent: tuple[int, int, int],
    pulses: int,
    rng: np.random.Generator,
    bits: BitSource,
) -> tuple[Preparations, Detections]:
    number = position.size
    coins = seeded_bits(rng)
    alice_basis = _basis(setup, number, rng)
    bob_basis = _basis(setup, number, rng)
    alice_bit = bits(number)
    state = table.state[label]
    detected = table.detected[label]
    dark = table.dark[label]

    basis, bit = _arriving(alice_basis, alice_bit, bob_basis, state, detected, coins)
    error = np.where(basis == bob_basis, setup.link.misalignment, 0.5)
    error[state == State.FAKED] = 0.0
    wrong = _wrong_photons(detected, error, rng)
    # A faked pulse always makes exactly one detector click.
    right_hit = (detected > wrong) | (state == State.FAKED)
    wrong_hit = wrong > 0
    one = np.where(bit == 1, right_hit, wrong_hit) | ((dark & 2) > 0)
    zero = np.where(bit == 1, wrong_hit, right_hit) | ((dark & 1) > 0)
    double = one & zero
    bob_bit = np.where(double, coins(number), one).astype(np.uint8)
    return (
        Preparations(position, alice_basis, alice_bit, table.intensity[label], sent),
        Detections(position, bob_basis, bob_bit, int(double.sum()), pulses),
    )


def _basis(setup: Setup, number: int, rng: np.random.Generator) -> Bits:
    return (rng.random(number) >= setup.key_basis_share).astype(np.uint8)


def _arriving(
    basis: Bits, bit: Bits, bob_basis: Bits, state: Bits, detected: NDArray[np.int64], coins: BitSource
) -> tuple[Bits, Bits]:
    """The basis and bit of the state that reaches Bob."""
    if not state.any():
        return basis, bit
    number = basis.size
    hers = np.where(state == State.FAKED, bob_basis, coins(number))
    found = np.where((hers == basis) & (detected > 0), bit, coins(number))
    own = state == State.OWN
    return np.where(own, basis, hers), np.where(own, bit, found)


def _wrong_photons(
    detected: NDArray[np.int64], error: NDArray[np.float64], rng: np.random.Generator
) -> NDArray[np.int64]:
    """How many of the detected photons of each click reached the wrong detector."""
    wrong = ((rng.random(detected.size) < error) & (detected > 0)).astype(np.int64)
    several = np.flatnonzero(detected > 1)
    wrong[several] = rng.binomial(detected[several], error[several])
    return wrong
