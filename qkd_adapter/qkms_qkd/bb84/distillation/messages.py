"""Messages between Alice and Bob: MessagePack with a type in each message.

Bits travel packed, eight per byte, most significant first; integer arrays are little-endian. The receiver checks
each message against its request: `unpack_bits` and `unpack_integers` reject unexpected lengths. Pure.
"""

import msgspec
import numpy as np
from numpy.typing import NDArray

from qkms_qkd.bb84.distillation.errors import BlockDiscarded
from qkms_qkd.bb84.physics.records import Bits
from qkms_qkd.unreadable import UNREADABLE


class Message(msgspec.Struct, frozen=True, tag=True, forbid_unknown_fields=True):
    """Base of the messages below."""


class Slots(Message, frozen=True):
    """First message of either party: its authentication slots. Alice sets `chosen`, this block's slot."""

    held: list[int]
    chosen: int | None = None


class Detected(Message, frozen=True):
    """Bob: `count` clicks with positions, bases and his test bits. `more`: another portion follows."""

    count: int
    positions: bytes
    bases: bytes
    test_bits: bytes
    more: bool


class Sifted(Message, frozen=True):
    """Alice: which of these clicks had her basis, their intensities, and her bits in the test basis."""

    kept: bytes
    intensities: bytes
    test_bits: bytes


class Parities(Message, frozen=True):
    """Bob: asks for prefix parities of frame `frame`, in the order of pass `number`, at `cuts`."""

    frame: int
    number: int
    cuts: bytes


class ParityResponse(Message, frozen=True, tag="Told"):
    """Alice: the parities asked for."""

    bits: bytes


class FrameSeed(Message, frozen=True):
    """Alice: the seed for the bit orders of all passes."""

    seed: bytes


class Corrected(Message, frozen=True):
    """Bob: has no more requests; `flipped` counts his corrections."""

    flipped: int


class Verify(Message, frozen=True):
    """Alice: the hash of her key at a random point."""

    point: bytes
    value: bytes


class Verified(Message, frozen=True):
    """Bob: whether the hash of his key is the same."""

    equal: bool


class Amplify(Message, frozen=True):
    """Alice: the key length, the number of disclosed bits and the seed of the matrix; also how many authentication
    slots the first bytes of the key make, numbered from `first_slot`."""

    key_bits: int
    leaked_bits: int
    slots: int
    first_slot: int
    seed: bytes


class Tag(Message, frozen=True):
    """Either party: the tag of everything sent since the last one."""

    tag: bytes


class Discard(Message, frozen=True):
    """Either party: discards the block."""

    code: str
    reason: str


AnyMessage = (
    Slots
    | Detected
    | Sifted
    | FrameSeed
    | Parities
    | ParityResponse
    | Corrected
    | Verify
    | Verified
    | Amplify
    | Tag
    | Discard
)
_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[AnyMessage] = msgspec.msgpack.Decoder(AnyMessage)


def encode(message: Message) -> bytes:
    """The message as bytes."""
    return _ENCODER.encode(message)


def decode(frame: bytes) -> AnyMessage:
    """Decodes a message. Raises BlockDiscarded."""
    try:
        return _DECODER.decode(frame)
    except UNREADABLE as error:
        raise BlockDiscarded("MESSAGE_MALFORMED", f"received an unreadable message ({error})") from None


def pack_bits(bits: Bits | NDArray[np.bool_]) -> bytes:
    """Packs bits into bytes."""
    return np.packbits(bits).tobytes()


def unpack_bits(data: bytes, count: int) -> Bits:
    """Unpacks `count` bits. Raises BlockDiscarded."""
    if count < 0 or len(data) != (count + 7) // 8:
        raise BlockDiscarded("MESSAGE_MALFORMED", f"received {len(data)} bytes instead of {count} bits")
    return np.unpackbits(np.frombuffer(data, np.uint8), count=count)


def unpack_integers(data: bytes) -> NDArray[np.int64]:
    """Little-endian 64-bit integers. Raises BlockDiscarded."""
    if len(data) % 8:
        raise BlockDiscarded("MESSAGE_MALFORMED", f"{len(data)} bytes are not a whole number of integers")
    return np.frombuffer(data, "<i8").astype(np.int64)
