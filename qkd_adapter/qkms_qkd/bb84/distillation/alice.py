"""Alice prepared the pulses; her bits become the key. She responds to Bob's requests and decides the key length.

Order of a block: Bob's clicks and her sifting, in portions; tags; Bob's requests, frame by frame; the
verification value; the matrix for privacy amplification; tags. See `bob` for the other half.
"""

import numpy as np
from numpy.typing import NDArray

from qkms_qkd.bb84.distillation import cascade
from qkms_qkd.bb84.distillation.authentication import SLOT_BYTES, AuthenticationKeys
from qkms_qkd.bb84.distillation.block import Block, Limits, check_key_basis, check_test_basis, finish, key_length
from qkms_qkd.bb84.distillation.block_run import open_as_alice, run_block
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
    unpack_integers,
)
from qkms_qkd.bb84.distillation.tally import tally
from qkms_qkd.bb84.distillation.toeplitz import seed_bits
from qkms_qkd.bb84.distillation.verification import POINT_BYTES, hash_key
from qkms_qkd.bb84.physics.pulses import BitSource
from qkms_qkd.bb84.physics.records import Bits, Preparations
from qkms_qkd.bb84.physics.setup import KEY_BASIS, TEST_BASIS, Setup


class Alice:
    """Alice's end of a link, over many blocks. `random_bits` draws the values she publishes: seeds and points."""

    def __init__(self, setup: Setup, keys: AuthenticationKeys, random_bits: BitSource, limits: Limits) -> None:
        self.keys = keys
        self._setup = setup
        self._random_bits = random_bits
        self._limits = limits

    async def distil(self, sent: Preparations, transport: Transport) -> Block:
        """Returns Alice's record of the block, the only one on this transport. Raises
        AuthenticationKeyExhausted."""

        async def steps(block: Block, channel: AuthenticatedChannel, bobs_slots: list[int]) -> None:
            await self._distil(block, sent, channel, bobs_slots)

        return await run_block(transport, lambda: open_as_alice(transport, self.keys), steps)

    async def _distil(
        self, block: Block, sent: Preparations, channel: AuthenticatedChannel, bobs_slots: list[int]
    ) -> None:
        key = await self._sift(block, sent, channel)
        await channel.confirm()
        self.keys.keep_only(bobs_slots)
        check_test_basis(block, self._limits)
        block.bounds = bounds(block.tally, self._setup, self._limits.eps_secret)
        await self._serve_parities(block, key, channel)
        check_key_basis(block, self._limits)

        point = pack_bits(self._random_bits(8 * POINT_BYTES))
        await channel.send(Verify(point, hash_key(key, point)))
        if not (await channel.receive(Verified)).equal:
            raise BlockDiscarded("NOT_VERIFIED", "the keys differ after error correction")
        block.verified = True

        length = key_length(block, self._limits)
        seed = self._random_bits(seed_bits(key.size, length))
        slots = min(self.keys.wanted_slots, length // (8 * SLOT_BYTES))
        final = Amplify(length, block.parity_bits, slots, self.keys.reserve_numbers(slots), pack_bits(seed))
        await channel.send(final)
        await channel.confirm()
        finish(block, key, final, seed, self.keys)

    async def _sift(self, block: Block, sent: Preparations, channel: AuthenticatedChannel) -> Bits:
        """Returns Alice's sifted key and fills the tally."""
        parts: list[Bits] = []
        last = -1
        more = True
        while more:
            message = await channel.receive(Detected)
            more = message.more
            row = self._rows(sent, message, last)
            last = int(sent.position[row[-1]]) if row.size else last
            bob_basis = unpack_bits(message.bases, message.count)
            bob_test = unpack_bits(message.test_bits, int(bob_basis.sum()))
            same = sent.basis[row] == bob_basis
            kept = row[same]
            basis = sent.basis[kept]
            bit = sent.bit[kept]
            intensity = sent.intensity[kept]
            mine = bit[basis == TEST_BASIS]
            parts.append(bit[basis == KEY_BASIS])
            block.tally += tally(basis, intensity, mine ^ bob_test[same[bob_basis == TEST_BASIS]])
            await channel.send(Sifted(pack_bits(same), intensity.tobytes(), pack_bits(mine)))
        key = np.concatenate(parts)
        block.sifted_bits = key.size
        return key

    def _rows(self, sent: Preparations, message: Detected, last: int) -> NDArray[np.intp]:
        """Finds the pulses that Bob reports, all of them after pulse `last`, in Alice's records."""
        positions = unpack_integers(message.positions)
        row = np.searchsorted(sent.position, positions)
        before = np.concatenate([np.array([last]), positions[:-1]])
        if (
            positions.size != message.count
            or np.any(row >= sent.position.size)
            or (sent.position[row] != positions).any()
            or (positions <= before[: positions.size]).any()
        ):
            raise BlockDiscarded(
                "MESSAGE_MALFORMED", "clicks reported for pulses that are out of order or never sent"
            )
        return row

    async def _serve_parities(self, block: Block, key: Bits, channel: AuthenticatedChannel) -> None:
        """Responds to Bob's requests until he has no more."""
        seed = pack_bits(self._random_bits(8 * cascade.SEED_BYTES))
        await channel.send(FrameSeed(seed))
        frames = cascade.frames(key, seed)
        while isinstance(request := await channel.receive_either(Parities, Corrected), Parities):
            try:
                if request.frame < 0:
                    raise LookupError(f"frame {request.frame}")
                disclosed = frames[request.frame].parities(request.number, unpack_integers(request.cuts))
            except (LookupError, ValueError) as error:
                raise BlockDiscarded(
                    "MESSAGE_MALFORMED", f"the other party asked for a parity that does not exist: {error}"
                ) from None
            await channel.send(ParityResponse(pack_bits(disclosed)))
        block.parity_bits = sum(frame.leaked_bits for frame in frames)
        block.flipped_bits = request.flipped
