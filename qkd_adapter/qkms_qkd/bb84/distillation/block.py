"""One block at either party: its record, and the checks that both parties make alike. Pure."""

import math
from dataclasses import dataclass, field

from qkms_qkd.bb84.distillation.authentication import SLOT_BYTES, AuthenticationKeys
from qkms_qkd.bb84.distillation.errors import BlockDiscarded
from qkms_qkd.bb84.distillation.finite_key import EPS_SECRET, Bounds, overhead_bits, secret_key_bits
from qkms_qkd.bb84.distillation.messages import Amplify, pack_bits
from qkms_qkd.bb84.distillation.tally import Tally
from qkms_qkd.bb84.distillation.toeplitz import amplify
from qkms_qkd.bb84.distillation.verification import VALUE_BITS
from qkms_qkd.bb84.physics.records import Bits

MAX_QBER = 0.11
"""Above this value 1 - 2 H2(e) is negative: one-way error correction leaves no secret."""


@dataclass(frozen=True, slots=True)
class Limits:
    """`max_qber` (a fraction): blocks above it are discarded. `eps_secret`: see `finite_key`."""

    max_qber: float = MAX_QBER
    eps_secret: float = EPS_SECRET


@dataclass(slots=True)
class Block:
    """Progress and outcome of a block at one party. `key` is the usable key, `discarded` the reason if there is
    none.

    Of the `secret_bits` from privacy amplification, `replenished_bytes` went to authentication."""

    tally: Tally = field(default_factory=Tally)
    bounds: Bounds | None = None
    sifted_bits: int = 0
    flipped_bits: int = 0
    parity_bits: int = 0
    verified: bool = False
    secret_bits: int = 0
    replenished_bytes: int = 0
    sent_bytes: int = 0
    sent_frames: int = 0
    key: bytes = b""
    discarded: BlockDiscarded | None = None

    def __repr__(self) -> str:
        state = self.discarded.code if self.discarded else f"{self.secret_bits} secret bits"
        return f"Block({state}, sifted_bits={self.sifted_bits}, key=<redacted>)"

    @property
    def leaked_bits(self) -> int:
        """Bits disclosed about the key: parities, the verification value, and one bit for its correctness term."""
        return self.parity_bits + VALUE_BITS + 1


def check_test_basis(block: Block, limits: Limits) -> float:
    """Returns the QBER of the test basis if the block may continue. Raises BlockDiscarded."""
    qber = block.tally.qber
    if qber is None or not block.sifted_bits:
        raise BlockDiscarded("NO_SECRET_BITS", "too few clicks: one of the bases has none; send more pulses")
    if qber > limits.max_qber:
        raise BlockDiscarded(
            "QBER_TOO_HIGH", f"QBER {qber:.2%} in the test basis, the limit is {limits.max_qber:.2%}"
        )
    return qber


def check_key_basis(block: Block, limits: Limits) -> None:
    """Checks the error rate that error correction found in the key basis. Raises BlockDiscarded."""
    qber = block.flipped_bits / block.sifted_bits
    if qber > limits.max_qber:
        raise BlockDiscarded(
            "QBER_TOO_HIGH", f"QBER {qber:.2%} in the key basis, the limit is {limits.max_qber:.2%}"
        )


def key_length(block: Block, limits: Limits) -> int:
    """The key length in bits, a multiple of 8. Raises BlockDiscarded."""
    if block.bounds is None:
        raise ValueError("a block needs bounds first")
    length = secret_key_bits(block.bounds, block.leaked_bits, limits.eps_secret) // 8 * 8
    if length == 0:
        raise BlockDiscarded("NO_SECRET_BITS", explain_no_key(block.bounds, block, limits))
    return length


def explain_no_key(found: Bounds, block: Block, limits: Limits) -> str:
    """Explains from the finite-size bounds why a block has no key."""
    if found.key_single <= 0 or found.test_single <= 0:
        basis = "key" if found.key_single <= 0 else "test"
        return f"the decoys do not prove that any click in the {basis} basis comes from a single photon"
    need = block.leaked_bits + math.ceil(overhead_bits(limits.eps_secret))
    if found.phase_error >= 0.5:
        return "the test basis does not limit the phase error: it has too few clicks or too many errors"
    return (
        f"a phase error of at most {found.phase_error:.1%} leaves {found.secret_bits:.0f} secret bits, "
        f"but {need} were disclosed or are needed for privacy amplification"
    )


def finish(block: Block, corrected: Bits, final: Amplify, seed: Bits, keys: AuthenticationKeys) -> None:
    """Makes the key and sets aside the part for authentication."""
    secret = pack_bits(amplify(corrected, final.key_bits, seed))
    share = final.slots * SLOT_BYTES
    keys.add(final.first_slot, secret[:share])
    block.secret_bits = final.key_bits
    block.replenished_bytes = share
    block.key = secret[share:]
