"""Key production of a link whose pulses are simulated one by one and distilled by both parties.

The running end plays Alice and Bob. A block is everything sent since the last one: stretches under the faults of
their time, none while the fibre was cut. Distillation runs in a thread, so the link goes on communicating; pulses
sent in the meantime belong to the next block. A block holds at most MAX_CLICKS expected clicks. Pulses beyond that
are lost, as on a device whose computer is too slow. A block that fails any step of the distillation yields
nothing.

Alice's bits and everything she publishes come from the operating system; only nature is drawn from a numpy
generator, which the operating system seeds. The authentication keys begin with a secret that both parties get at
each start. When they are exhausted, there are no more keys until the next start. Times are seconds of one
monotonic clock.

A block holds the pulses of `block_s`. Unlike with the model `rates`, a short disturbance does not cost the block
if the bounds still hold. The reported QBER and rate are those of the last block. The secret lasts for 1,024 failed
blocks.
"""

import asyncio
import os
from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from qkms_qkd.bb84.decoy import GYS, LinkParameters
from qkms_qkd.bb84.distillation.alice import Alice
from qkms_qkd.bb84.distillation.authentication import SLOT_BYTES, AuthenticationKeys
from qkms_qkd.bb84.distillation.block import Block, Limits
from qkms_qkd.bb84.distillation.bob import Bob
from qkms_qkd.bb84.distillation.errors import AuthenticationKeyExhausted
from qkms_qkd.bb84.memory_wire import distil, memory_transports
from qkms_qkd.bb84.physics.attacks import NoAttack, build_attack
from qkms_qkd.bb84.physics.cells import expected
from qkms_qkd.bb84.physics.pulses import transmit
from qkms_qkd.bb84.physics.records import (
    Bits,
    Detections,
    Preparations,
    join_detections,
    join_preparations,
)
from qkms_qkd.bb84.physics.setup import Setup
from qkms_qkd.kme.faults import Faults
from qkms_qkd.kme.link.production import LinkQuality

MAX_CLICKS = 2e6
PRESHARED_BLOCKS = 1024
_Stretch = tuple[Faults, int]
_Records = tuple[Preparations, Detections]


class PulseProduction:
    """The state of one link's distillation; `faults` and `discarded_blocks` as in `production.Production`."""

    def __init__(
        self,
        length_km: float,
        pulse_rate_hz: float,
        max_qber: float,
        since_s: float,
        block_s: float,
        parameters: LinkParameters = GYS,
    ) -> None:
        """A block lasts at least `block_s`, because the QBER of a few clicks means nothing."""
        self.faults = Faults()
        self.discarded_blocks = 0
        self.discard_reason = ""
        self._setup = Setup(length_km, parameters, pulse_rate_hz=pulse_rate_hz)
        self._since_s = self._block_since_s = since_s
        self._block_s = block_s
        self._stretches: list[_Stretch] = []
        self._last = LinkQuality(None, 0.0, secure=True)
        self._spare = b""
        self._work: asyncio.Task[Block] | None = None
        self._work_s = 0.0
        self._outdated = False
        self._rng = np.random.default_rng()
        secret = os.urandom(PRESHARED_BLOCKS * SLOT_BYTES)
        limits = Limits(max_qber=max_qber)
        self._alice = Alice(self._setup, AuthenticationKeys(secret), system_bits, limits)
        self._bob = Bob(self._setup, AuthenticationKeys(secret), limits)

    @property
    def quality(self) -> LinkQuality:
        """The measurements of the last block; no QBER before the first one or while the fibre is cut."""
        return LinkQuality(None, 0.0, secure=False) if self.faults.cut else self._last

    @property
    def idle(self) -> bool:
        """Whether no block is being distilled at the moment."""
        return self._work is None or self._work.done()

    def set_faults(self, faults: Faults, now_s: float) -> None:
        """Changes the faults in the middle of a block."""
        self._advance(now_s)
        self.faults = faults

    def restart(self, now_s: float) -> None:
        """Discards the unfinished block: the time until now yields no bits."""
        self._stretches = []
        self._spare = b""
        self._outdated = self._work is not None
        self._since_s = self._block_since_s = now_s

    async def distil(self, key_bits: int, room: int, now_s: float) -> list[bytes]:
        """Starts to distil the block that ends now, unless another one is in progress. Returns the keys of the
        block that was finished since the last call, at most `room`; further keys are lost."""
        self._advance(now_s)
        found: list[bytes] = []
        if self._work is not None and self.idle:
            block = self._work
            self._work = None
            found = self._finish(block, key_bits)
            found = [] if self._outdated else found
            self._outdated = False
        if self._work is None and self._stretches and now_s - self._block_since_s >= self._block_s:
            stretches = self._stretches
            self._stretches = []
            self._work_s = now_s - self._block_since_s
            self._block_since_s = now_s
            self._work = asyncio.create_task(asyncio.to_thread(self._block, stretches))
        return found[:room]

    def _advance(self, now_s: float) -> None:
        pulses = int((now_s - self._since_s) * self._setup.pulse_rate_hz)
        self._since_s = max(self._since_s, now_s)
        pulses = min(pulses, self._max_pulses() - sum(number for _, number in self._stretches))
        if pulses > 0 and not self.faults.cut:
            self._stretches.append((self.faults, pulses))

    def _max_pulses(self) -> int:
        rates = expected(self._setup, NoAttack())
        return int(MAX_CLICKS / sum(s * gain for s, gain in zip(self._setup.shares, rates.gain, strict=True)))

    def _finish(self, work: asyncio.Task[Block], key_bits: int) -> list[bytes]:
        try:
            block = work.result()
        except AuthenticationKeyExhausted as reason:
            self._discard(str(reason))
            self._last = replace(self._last, skr_bps=0.0)
            return []
        secure = block.discarded is None
        self._last = LinkQuality(block.tally.qber, 8 * len(block.key) / self._work_s, secure)
        if block.discarded is not None:
            self._discard(str(block.discarded))
            return []
        size = key_bits // 8
        bits = self._spare + block.key
        whole = len(bits) // size * size
        self._spare = bits[whole:]
        return [bits[at : at + size] for at in range(0, whole, size)]

    def _discard(self, reason: str) -> None:
        self.discarded_blocks += 1
        self.discard_reason = reason

    def _block(self, stretches: list[_Stretch]) -> Block:
        """Sends the pulses and distils them; runs in a thread. Raises AuthenticationKeyExhausted."""
        records: list[_Records] = []
        start = 0
        for faults, pulses in stretches:
            for sent, found in self._transmit(faults, pulses):
                position = sent.position + start
                records.append((replace(sent, position=position), replace(found, position=position)))
            start += pulses
        sent = join_preparations([one for one, _ in records])
        found = join_detections([two for _, two in records])
        hers, his = asyncio.run(distil(self._alice, self._bob, sent, found, memory_transports()))
        if hers.key != his.key:
            raise AssertionError("both parties verified their keys, but the keys differ")
        return hers if hers.discarded is None or hers.discarded.code != "PEER_DISCARDED" else his

    def _transmit(self, faults: Faults, pulses: int) -> Iterator[_Records]:
        link = self._setup.link
        degraded = replace(link, misalignment=link.misalignment + faults.extra_misalignment)
        attack = build_attack("intercept-resend", faults.intercept_resend)
        return transmit(replace(self._setup, link=degraded), attack, pulses, self._rng, system_bits)


def system_bits(count: int) -> Bits:
    """This many bits from the operating system's generator, one per byte."""
    return np.unpackbits(np.frombuffer(os.urandom((count + 7) // 8), dtype=np.uint8), count=count)
