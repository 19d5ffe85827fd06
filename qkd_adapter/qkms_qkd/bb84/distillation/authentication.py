"""Wegman-Carter authentication with one-time keys, and the store that holds these keys.

A tag is Poly1305 (Bernstein, FSE 2005; RFC 8439, 2.5) under 32 bytes used for nothing else: a universal hash with
a one-time pad on top, as in Wegman and Carter (J. Comput. Syst. Sci. 22, 265, 1981). Whatever an attacker
computes, a tag for other messages of L bytes is accepted with probability at most 8 ceil(L / 16) / 2^106.

The store holds slots. A slot has the keys of one block, under a number that is never reused. A block spends its
slot whatever its outcome. The last message of a block may be lost, so one party may keep the block's key and add
slots from it while the other does not. Each block therefore begins with both parties listing their slots (see
`block_run`), and slots that only one party has are dropped.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from cryptography.hazmat.primitives.poly1305 import Poly1305

from qkms_qkd.bb84.distillation.errors import AuthenticationKeyExhausted

KEY_BYTES = 32
TAGS = 2
"""Per party and block: one after sifting, one at the end."""

SLOT_BYTES = 2 * TAGS * KEY_BYTES


@dataclass(frozen=True, slots=True, repr=False)
class BlockKeys:
    """One-time keys of a block in order of use, for Alice's tags and for Bob's."""

    alice: tuple[bytes, ...]
    bob: tuple[bytes, ...]


class AuthenticationKeys:
    """Slots of shared secret bytes: at first from `secret` (SLOT_BYTES each), later from the keys of blocks.

    `reserve_slots` is the number that `wanted_slots` aims for, by default the initial number."""

    def __init__(self, secret: bytes, reserve_slots: int | None = None) -> None:
        self._slots: dict[int, bytes] = {}
        self._next = 0
        self.add(0, secret)
        self._reserve = len(self._slots) if reserve_slots is None else reserve_slots

    def __repr__(self) -> str:
        return f"AuthenticationKeys(left_slots={self.left_slots}, keys=<redacted>)"

    @property
    def left_slots(self) -> int:
        """How many blocks can still be authenticated."""
        return len(self._slots)

    @property
    def wanted_slots(self) -> int:
        """How many slots the next key should add."""
        return max(0, self._reserve - len(self._slots))

    def held(self) -> list[int]:
        """The slot numbers, ascending. Raises AuthenticationKeyExhausted if there are none."""
        if not self._slots:
            raise AuthenticationKeyExhausted
        return sorted(self._slots)

    def take(self, slot: int) -> BlockKeys:
        """Removes this slot for good and returns its keys. Raises KeyError."""
        taken = self._slots.pop(slot)
        keys = [taken[at : at + KEY_BYTES] for at in range(0, SLOT_BYTES, KEY_BYTES)]
        return BlockKeys(alice=tuple(keys[:TAGS]), bob=tuple(keys[TAGS:]))

    def reserve_numbers(self, slots: int) -> int:
        """Reserves this many numbers that no slot ever had, and returns the first."""
        first = self._next
        self._next += slots
        return first

    def add(self, first: int, key: bytes) -> None:
        """Makes slots, numbered from `first`, of unused secret bytes. Drops an incomplete last slot."""
        for index in range(len(key) // SLOT_BYTES):
            self._slots[first + index] = key[index * SLOT_BYTES : (index + 1) * SLOT_BYTES]
        self._next = max(self._next, first + len(key) // SLOT_BYTES)

    def keep_only(self, slots: Iterable[int]) -> None:
        """Drops all slots but these, which the other party holds too."""
        shared = set(slots)
        self._slots = {number: key for number, key in self._slots.items() if number in shared}


class RunningTag:
    """Running tag over a sequence of frames; the lengths of the frames are hashed too."""

    def __init__(self, key: bytes) -> None:
        self._mac = Poly1305(key)

    def add(self, frame: bytes) -> None:
        """Adds the next frame."""
        self._mac.update(len(frame).to_bytes(8, "big"))
        self._mac.update(frame)

    def tag(self) -> bytes:
        """The tag (16 bytes). Nothing may be added after it."""
        return self._mac.finalize()
