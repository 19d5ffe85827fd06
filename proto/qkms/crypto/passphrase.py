"""Keys derived from a passphrase with Argon2id (RFC 9106); the parameters are stored with the protected data.

    stretched   = Argon2id(passphrase, salt, parameters), 32 bytes
    key || check = HKDF-Expand(stretched, LP(label, encoded parameters), 64)

`check` is public and distinguishes a wrong passphrase from altered data. It also commits
to the passphrase: with AES-GCM alone, one crafted file could test many passphrases at
once (partitioning oracles). The parameters are range-checked when they are read, so that
a crafted file cannot make a node allocate all its memory.
"""

import hmac
import threading
from dataclasses import dataclass

from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from qkms.crypto import labels
from qkms.crypto.hkdf import expand
from qkms.errors import InvalidInput, PassphraseRejected
from qkms.redacted import Redacted

SALT_BYTES = 16
CHECK_BYTES = 32
ENCODED_BYTES = 9 + SALT_BYTES
MIN_MEMORY_KIB = 8 * 1024
MAX_MEMORY_KIB = 4 * 1024 * 1024

_DERIVING = threading.Lock()
"""Under cryptography 50, which the SDK allows, two threads that run Argon2id at once deadlock."""


@dataclass(frozen=True)
class Argon2Parameters:
    """Memory in KiB, passes, lanes, and a salt of 16 random bytes. Raises InvalidInput if out of range.

    The defaults are the second recommendation of RFC 9106: 64 MiB, 3 passes, 4 lanes.
    """

    salt: bytes
    memory_kib: int = 64 * 1024
    passes: int = 3
    lanes: int = 4

    def __post_init__(self) -> None:
        if len(self.salt) != SALT_BYTES:
            raise InvalidInput(f"a salt must have {SALT_BYTES} bytes, not {len(self.salt)}")
        if not MIN_MEMORY_KIB <= self.memory_kib <= MAX_MEMORY_KIB:
            raise InvalidInput(
                f"the Argon2id memory is {self.memory_kib} KiB; it must be {MIN_MEMORY_KIB} to {MAX_MEMORY_KIB}"
            )
        if not 1 <= self.passes <= 64 or not 1 <= self.lanes <= 64:
            raise InvalidInput("Argon2id must have 1 to 64 passes and 1 to 64 lanes")

    def encode(self) -> bytes:
        """25 bytes: memory (4), passes (4), lanes (1), salt (16)."""
        return (
            self.memory_kib.to_bytes(4, "big") + self.passes.to_bytes(4, "big") + bytes([self.lanes]) + self.salt
        )

    @classmethod
    def decode(cls, data: bytes) -> Argon2Parameters:
        """The inverse of `encode`. Raises InvalidInput."""
        if len(data) != ENCODED_BYTES:
            raise InvalidInput(f"Argon2id parameters must have {ENCODED_BYTES} bytes, not {len(data)}")
        return cls(data[9:], int.from_bytes(data[:4], "big"), int.from_bytes(data[4:8], "big"), data[8])


@dataclass(frozen=True, repr=False, eq=False)
class PassphraseKeys(Redacted):
    """`key` (32 bytes) is for encryption; `check` (32 bytes) is public."""

    key: bytes
    check: bytes

    def verify(self, check: bytes) -> None:
        """Raises PassphraseRejected unless `check` belongs to this passphrase. Constant time."""
        if not hmac.compare_digest(self.check, check):
            raise PassphraseRejected("the passphrase is wrong; try again")


def passphrase_keys(passphrase: bytes, parameters: Argon2Parameters) -> PassphraseKeys:
    """Derives the keys, at the cost that `parameters` set. Raises InvalidInput for an empty passphrase."""
    if not passphrase:
        raise InvalidInput("the passphrase is empty")
    argon2 = Argon2id(
        salt=parameters.salt,
        length=32,
        iterations=parameters.passes,
        lanes=parameters.lanes,
        memory_cost=parameters.memory_kib,
    )
    with _DERIVING:
        stretched = argon2.derive(passphrase)
    block = expand(stretched, labels.lp(labels.PASSPHRASE_KEYS, parameters.encode()), 64)
    return PassphraseKeys(block[:32], block[32:])
