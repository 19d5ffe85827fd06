"""Transmissions and distillations for tests of the BB84 chain."""

import asyncio
from collections.abc import Callable

import numpy as np

from qkms_qkd.bb84.decoy import LinkParameters
from qkms_qkd.bb84.distillation.alice import Alice
from qkms_qkd.bb84.distillation.authentication import AuthenticationKeys
from qkms_qkd.bb84.distillation.block import Block, Limits
from qkms_qkd.bb84.distillation.bob import Bob
from qkms_qkd.bb84.distillation.channel import Transport
from qkms_qkd.bb84.memory_wire import distil, memory_transports
from qkms_qkd.bb84.physics.attacks import Attack, NoAttack
from qkms_qkd.bb84.physics.pulses import seeded_bits, transmit
from qkms_qkd.bb84.physics.records import Detections, Preparations, join_detections, join_preparations
from qkms_qkd.bb84.physics.setup import Setup

GOOD_LINK = Setup(
    0,
    LinkParameters(receiver_efficiency=0.9, misalignment=0.003, signal=0.6, decoy=0.2),
    signal_share=0.3,
    decoy_share=0.5,
    key_basis_share=0.5,
)
"""A link that gives a key from few pulses."""

GOOD_PULSES = 250_000

Notes = tuple[Preparations, Detections]
Wires = Callable[[tuple[Transport, Transport]], tuple[Transport, Transport]]


def notes(setup: Setup, pulses: int, attack: Attack | None = None, seed: int = 1) -> Notes:
    """The records of both parties after a transmission."""
    rng = np.random.default_rng(seed)
    parts = list(transmit(setup, attack or NoAttack(), pulses, rng, seeded_bits(rng)))
    return join_preparations([part[0] for part in parts]), join_detections([part[1] for part in parts])


def parties(setup: Setup, secret: bytes, seed: int = 2, limits: Limits | None = None) -> tuple[Alice, Bob]:
    """Both parties, sharing this secret."""
    bits = seeded_bits(np.random.default_rng(seed))
    alice = Alice(setup, AuthenticationKeys(secret), bits, limits or Limits())
    return alice, Bob(setup, AuthenticationKeys(secret), limits or Limits())


def distilled(
    pair: tuple[Alice, Bob], written: Notes, wires: Wires = lambda ends: ends, alarm: str | None = None
) -> tuple[Block, Block]:
    """Both parties' results for a block, over wires that `wires` may have tampered with."""

    async def run() -> tuple[Block, Block]:
        return await distil(*pair, *written, wires(memory_transports()), alarm)

    return asyncio.run(run())
