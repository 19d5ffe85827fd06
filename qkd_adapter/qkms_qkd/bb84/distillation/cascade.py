"""Cascade error correction: Bob asks for parities, Alice responds, Bob flips his wrong bits.

Brassard and Salvail (Eurocrypt '93, LNCS 765, 410). The first block size and the many cheap last passes follow
Martinez-Mateo, Pacher, Peev, Ciurana and Martin (Quantum Inf. Comput. 15, 453, 2015). The second and third passes
use smaller blocks than theirs, which costs 2% more parities and saves most round trips.

Every parity that Alice disclosed is reused. Each pass puts the bits in another order, and Alice's responses are
parities of prefixes of that order, at cuts. The parity between two neighbouring cuts is therefore known, whether
it belongs to a block of the pass or to a piece of an earlier bisection. Where Bob's parity of a piece differs, he
bisects the piece: one new cut, one leaked bit. A corrected bit changes the piece that holds it in every pass,
which is the cascade. Each round trip bisects all odd pieces of one pass, the earliest that has any. These pieces
are disjoint, so no error is searched for twice.

The parties share no memory: `ParityResponder` is Alice's side, `Corrector` is Bob's, and messages pass between
them. The orders come from SHAKE-256 over a public seed, so they are the same on any machine. Each requested cut
leaks one bit. The parity of the whole frame is disclosed in the first pass and not again. Pure.
"""

import hashlib
import math
from collections.abc import Generator
from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray

from qkms_qkd.bb84.distillation.errors import BlockDiscarded
from qkms_qkd.bb84.physics.records import Bits

Cuts = NDArray[np.int64]
PASSES = 14
SEED_BYTES = 16
FRAME_BITS = 1 << 16


def block_bits(frame_bits: int, qber: float) -> list[int]:
    """The block size of each pass, for a frame of `frame_bits` at this error rate (a fraction)."""
    first = 2 ** math.ceil(math.log2(1.0 / min(0.25, max(qber, 1.0 / frame_bits))) - 0.5)
    sizes = [min(size, frame_bits) for size in (first, 4 * first, 64 * first)]
    return sizes + [max(1, (frame_bits + 1) // 2)] * (PASSES - len(sizes))


def split(key: Bits) -> list[Bits]:
    """Splits a sifted key into frames of nearly equal size, each of at most FRAME_BITS."""
    return np.array_split(key, max(1, -(-key.size // FRAME_BITS)))


def frame_seed(seed: bytes, frame: int) -> bytes:
    """The seed for the bit orders of this frame."""
    return seed + frame.to_bytes(4, "big")


def order(seed: bytes, number: int, frame_bits: int) -> NDArray[np.int64]:
    """The order of the bits in pass `number`. The first pass keeps the original order."""
    if number == 0:
        return np.arange(frame_bits)
    stream = hashlib.shake_256(seed + number.to_bytes(4, "big")).digest(8 * frame_bits)
    return np.argsort(np.frombuffer(stream, dtype="<u8"), kind="stable")


def _prefix_parities(bits: Bits) -> Bits:
    """Entry i is the parity of the first i bits."""
    return np.concatenate([np.zeros(1, np.uint8), np.bitwise_xor.accumulate(bits)])


@dataclass(slots=True)
class ParityResponder:
    """Alice's side for one frame. `leaked_bits` counts the parities she disclosed."""

    bits: Bits
    seed: bytes
    leaked_bits: int = 0
    _prefixes: dict[int, Bits] = field(default_factory=dict)

    def parities(self, number: int, cuts: Cuts) -> Bits:
        """The parities of the first `cuts[i]` bits in the order of pass `number`. Raises ValueError."""
        if not 0 <= number < PASSES:
            raise ValueError(f"there is no pass {number}")
        if np.any((cuts < 1) | (cuts > self.bits.size)):
            raise ValueError("a cut lies outside the frame")
        if number not in self._prefixes:
            self._prefixes[number] = _prefix_parities(self.bits[order(self.seed, number, self.bits.size)])
        self.leaked_bits += cuts.size
        return self._prefixes[number][cuts]

    def __repr__(self) -> str:
        return f"ParityResponder(frame_bits={self.bits.size}, leaked_bits={self.leaked_bits})"


def frames(key: Bits, seed: bytes) -> list[ParityResponder]:
    """Alice's side for every frame of a sifted key."""
    return [ParityResponder(bits, frame_seed(seed, frame)) for frame, bits in enumerate(split(key))]


@dataclass(frozen=True, slots=True)
class ParityRequest:
    """Asks for the parities of the first `cuts[i]` bits in the order of pass `number`."""

    number: int
    cuts: Cuts


@dataclass(slots=True)
class _Pass:
    """The state of one pass of Cascade at Bob.

    Attributes:
        disclosed: Alice's parities of the prefixes that end at `cuts`.
        odd: For each piece between two cuts, whether Bob's parity differs from Alice's.
    """

    order: NDArray[np.int64]
    position: NDArray[np.int64]
    cuts: Cuts
    disclosed: Bits
    odd: NDArray[np.bool_]


class Corrector:
    """Bob's side for one frame. `bits` are corrected step by step; `flipped` counts the corrections."""

    def __init__(self, bits: Bits, seed: bytes, qber: float) -> None:
        self.bits = bits.copy()
        self.flipped = 0
        self._settled = np.zeros(bits.size, dtype=np.bool_)
        self._seed = seed
        self._sizes = block_bits(bits.size, qber)
        self._passes: list[_Pass] = []

    def requests(self) -> Generator[ParityRequest, Bits]:
        """Yields each request to Alice; send back her parities for it. Ends whatever the responses are: each
        request makes a cut, and no bit is flipped twice. Raises BlockDiscarded."""
        for number, size in enumerate(self._sizes):
            yield from self._open(number, size)
            while (
                busy := next((one for one in range(number + 1) if self._passes[one].odd.any()), None)
            ) is not None:
                yield from self._narrow(busy)

    def _open(self, number: int, size: int) -> Generator[ParityRequest, Bits]:
        frame = self.bits.size
        cuts = np.append(np.arange(0, frame, size), frame)
        zero = np.zeros(1, np.uint8)
        if number == 0:
            disclosed = np.append(zero, (yield ParityRequest(number, cuts[1:])))
        else:
            inner = (yield ParityRequest(number, cuts[1:-1])) if cuts.size > 2 else zero[:0]
            disclosed = np.concatenate([zero, inner, self._passes[0].disclosed[-1:]])
        arrangement = order(self._seed, number, frame)
        position = np.empty_like(arrangement)
        position[arrangement] = np.arange(frame)
        differs = disclosed ^ _prefix_parities(self.bits[arrangement])[cuts]
        self._passes.append(_Pass(arrangement, position, cuts, disclosed, differs[1:] != differs[:-1]))

    def _narrow(self, number: int) -> Generator[ParityRequest, Bits]:
        """Takes one step of the search for errors in a pass.

        If some odd pieces are a single bit, it flips those bits. Otherwise it bisects every odd piece.
        """
        one = self._passes[number]
        odd = np.flatnonzero(one.odd)
        low, high = one.cuts[odd], one.cuts[odd + 1]
        if (single := high - low == 1).any():
            self._flip(one.order[low[single]])
            return
        middle = (low + high) // 2
        disclosed = yield ParityRequest(number, middle)
        in_left = (disclosed ^ one.disclosed[odd] ^ self._left_parities(one, low, middle)) == 1
        one.odd[odd] = in_left
        one.odd = np.insert(one.odd, odd + 1, ~in_left)
        one.cuts = np.insert(one.cuts, odd + 1, middle)
        one.disclosed = np.insert(one.disclosed, odd + 1, disclosed)

    def _left_parities(self, one: _Pass, low: Cuts, middle: Cuts) -> Bits:
        """Bob's parities of the bits from `low` to `middle`. No such range is empty."""
        lengths = middle - low
        starts = np.cumsum(lengths) - lengths
        positions = np.arange(int(lengths.sum())) + np.repeat(low - starts, lengths)
        parities: Bits = np.bitwise_xor.reduceat(self.bits[one.order[positions]], starts)
        return parities

    def _flip(self, wrong: NDArray[np.int64]) -> None:
        # Alice's parities determine the bits flipped here. Flipping one back means that her responses conflict.
        if self._settled[wrong].any():
            raise BlockDiscarded("MESSAGE_FORGED", "the received parities contradict each other")
        self._settled[wrong] = True
        self.bits[wrong] ^= 1
        self.flipped += wrong.size
        for one in self._passes:
            piece = np.searchsorted(one.cuts, one.position[wrong], side="right") - 1
            np.logical_xor.at(one.odd, piece, True)
