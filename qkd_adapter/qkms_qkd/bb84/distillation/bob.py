"""Bob measured the pulses. He reports clicks, asks for parities and corrects his bits to match Alice's.

See `alice` for the order of a block. An alarm of the detector monitor ends the block before any message is sent.
"""

from collections.abc import Callable

import numpy as np

from qkms_qkd.bb84.distillation import cascade
from qkms_qkd.bb84.distillation.authentication import SLOT_BYTES, AuthenticationKeys
from qkms_qkd.bb84.distillation.block import Block, Limits, check_key_basis, check_test_basis, finish, key_length
from qkms_qkd.bb84.distillation.block_run import open_as_bob, run_block
from qkms_qkd.bb84.distillation.channel import AuthenticatedChannel, Transport
from qkms_qkd.bb84.distillation.errors import BlockDiscarded
from qkms_qkd.bb84.distillation.finite_key import bounds
from qkms_qkd.bb84.distillation.messages import (
    Amplify,
    Corrected,
    Detected,
    FrameSeed,
    Parities,
    ParityResponse,
    Sifted,
    Verified,
    Verify,
    pack_bits,
    unpack_bits,
)
from qkms_qkd.bb84.distillation.tally import tally
from qkms_qkd.bb84.distillation.toeplitz import seed_bits
from qkms_qkd.bb84.distillation.verification import POINT_BYTES, hash_key
from qkms_qkd.bb84.physics.records import Bits, Detections
from qkms_qkd.bb84.physics.setup import KEY_BASIS, TEST_BASIS, Setup

PORTION_CLICKS = 1 << 18
"""Clicks per message: about 2.2 MB."""


class Bob:
    """Bob's end of a link, over many blocks."""

    def __init__(
        self,
        setup: Setup,
        keys: AuthenticationKeys,
        limits: Limits,
        progress: Callable[[float], None] = lambda done: None,
    ) -> None:
        """`progress` is called with the finished part of error correction (0 to 1)."""
        self.keys = keys
        self._progress = progress
        self._setup = setup
        self._limits = limits

    async def distil(self, found: Detections, transport: Transport, alarm: str | None = None) -> Block:
        """Returns Bob's record of the block. `alarm` is the alarm of the detector monitor, if any.

        Raises AuthenticationKeyExhausted.
        """

        async def open_channel() -> tuple[AuthenticatedChannel, list[int]]:
            if alarm is not None:
                raise BlockDiscarded("DETECTORS_BLINDED", alarm)
            return await open_as_bob(transport, self.keys)

        async def steps(block: Block, channel: AuthenticatedChannel, alices_slots: list[int]) -> None:
            await self._distil(block, found, channel, alices_slots)

        return await run_block(transport, open_channel, steps)

    async def _distil(
        self, block: Block, found: Detections, channel: AuthenticatedChannel, alices_slots: list[int]
    ) -> None:
        raw = await self._sift(block, found, channel)
        await channel.confirm()
        self.keys.keep_only(alices_slots)
        qber = check_test_basis(block, self._limits)
        block.bounds = bounds(block.tally, self._setup, self._limits.eps_secret)
        key = await self._correct(block, raw, qber, channel)
        check_key_basis(block, self._limits)

        request = await channel.receive(Verify)
        if len(request.point) != POINT_BYTES:
            raise BlockDiscarded("MESSAGE_MALFORMED", f"the verification point has {len(request.point)} bytes")
        block.verified = hash_key(key, request.point) == request.value
        await channel.send(Verified(block.verified))
        if not block.verified:
            raise BlockDiscarded("NOT_VERIFIED", "the keys differ after error correction")

        final = await channel.receive(Amplify)
        if final.leaked_bits != block.parity_bits or not 0 < final.key_bits <= key_length(block, self._limits):
            raise BlockDiscarded(
                "MESSAGE_MALFORMED",
                "the other party counts a different number of disclosed bits, or asks for a longer key",
            )
        if not 0 <= final.slots * SLOT_BYTES * 8 <= final.key_bits:
            raise BlockDiscarded(
                "MESSAGE_MALFORMED", "the other party asks for more authentication keys than the key can hold"
            )
        seed = unpack_bits(final.seed, seed_bits(key.size, final.key_bits))
        await channel.confirm()
        finish(block, key, final, seed, self.keys)

    async def _sift(self, block: Block, found: Detections, channel: AuthenticatedChannel) -> Bits:
        """Returns Bob's sifted key, still with errors, and fills the tally."""
        parts: list[Bits] = []
        number = found.position.size
        for start in range(0, max(1, number), PORTION_CLICKS):
            stop = min(number, start + PORTION_CLICKS)
            basis = found.basis[start:stop]
            bit = found.bit[start:stop]
            positions = found.position[start:stop].astype("<i8").tobytes()
            test_bits = pack_bits(bit[basis == TEST_BASIS])
            await channel.send(Detected(stop - start, positions, pack_bits(basis), test_bits, stop < number))
            message = await channel.receive(Sifted)
            same = unpack_bits(message.kept, stop - start) == 1
            basis = basis[same]
            bit = bit[same]
            mine = bit[basis == TEST_BASIS]
            hers = unpack_bits(message.test_bits, mine.size)
            parts.append(bit[basis == KEY_BASIS])
            block.tally += tally(basis, _intensities(message.intensities, basis.size), mine ^ hers)
        key = np.concatenate(parts)
        block.sifted_bits = key.size
        return key

    async def _correct(self, block: Block, raw: Bits, qber: float, channel: AuthenticatedChannel) -> Bits:
        """Returns Bob's key after error correction."""
        seed = (await channel.receive(FrameSeed)).seed
        parts: list[Bits] = []
        frames = cascade.split(raw)
        for frame, bits in enumerate(frames):
            corrections = cascade.Corrector(bits, cascade.frame_seed(seed, frame), qber)
            requests = corrections.requests()
            request = next(requests, None)
            while request is not None:
                await channel.send(Parities(frame, request.number, request.cuts.astype("<i8").tobytes()))
                disclosed = unpack_bits((await channel.receive(ParityResponse)).bits, request.cuts.size)
                block.parity_bits += request.cuts.size
                try:
                    request = requests.send(disclosed)
                except StopIteration:
                    request = None
            block.flipped_bits += corrections.flipped
            parts.append(corrections.bits)
            self._progress((frame + 1) / len(frames))
        await channel.send(Corrected(block.flipped_bits))
        return np.concatenate(parts)


def _intensities(data: bytes, count: int) -> Bits:
    found = np.frombuffer(data, np.uint8)
    if found.size != count or (found > 2).any():
        raise BlockDiscarded("MESSAGE_MALFORMED", "the intensities of the sifted clicks are invalid")
    return found
