"""Interfaces of the key algorithms, one per family of operations.

A scheme has no state: material and public halves are arguments. The library's object
for a private key belongs to its `VersionSecret`, and is released when that is wiped.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, ClassVar

from cryptography.hazmat.primitives.serialization import load_der_public_key

from qkms_node.keys.errors import InputRefused
from qkms_node.keys.schemes.hashes import HASHES, NO_HASH
from qkms_node.keys.secret import SECRET_BYTES, VersionSecret

RandomBytes = Callable[[int], bytes]
"""Returns the given number of fresh random bytes; passed as an argument, because this layer is pure."""


CHEAP_MS = 0.1
CACHED_PUBLIC_KEYS = 1_024

PSS = "pss"
PKCS1V15 = "pkcs1v15"
AUTO_SALT = -1
"""Signs with the longest salt, and verifies with any."""


def holds_gil[F: Callable[..., Any]](function: F) -> F:
    """Marks a slow function that blocks all other threads, so that it is run in a worker process."""
    function.holds_gil = True  # type: ignore[attr-defined]
    return function


@lru_cache(CACHED_PUBLIC_KEYS)
def load_public(public_key: bytes) -> Any:
    """The library's object for a SubjectPublicKeyInfo in DER."""
    return load_der_public_key(public_key)


class Scheme(ABC):
    """One algorithm. `operations`: readable names of the protocol methods that it supports."""

    operations: ClassVar[tuple[str, ...]]
    _costs_ms: Mapping[str, float] = {}

    def cost_ms(self, operation: str) -> float:
        """Estimated CPU time of "draw", "import", or a method such as "sign", with a loaded key."""
        return self._costs_ms.get(operation, CHEAP_MS)

    @abstractmethod
    def draw(self, random: RandomBytes) -> VersionSecret:
        """Generates new material, in the encoding that the scheme's other methods take."""

    def public_key(self, material: VersionSecret) -> bytes:
        """The public half; empty if there is none."""
        return b""


class SymmetricScheme(Scheme):
    """Symmetric encryption and key derivation (see `keys.schemes.data`)."""

    operations = ("encrypt", "decrypt", "rewrap", "generate data key", "derive")

    def __init__(self, key_bytes: int) -> None:
        self.key_bytes = key_bytes

    def draw(self, random: RandomBytes) -> VersionSecret:
        """Random bytes; zeros pad a short key to the minimum size of material."""
        return VersionSecret(random(self.key_bytes).ljust(SECRET_BYTES, b"\0"))

    def key(self, material: VersionSecret) -> memoryview:
        """The key without its padding, for one cryptographic call."""
        return material.reveal()[: self.key_bytes]


class SecretData(Scheme):
    """Bytes that are only stored. The material is `forms.Padded`."""

    operations = ("export",)

    def draw(self, random: RandomBytes) -> VersionSecret:
        """32 random bytes, and the mark of their end."""
        return VersionSecret(random(32) + b"\x80")


class MacScheme(Scheme):
    """Message authentication."""

    operations = ("mac", "verify mac")

    @abstractmethod
    def mac(self, material: VersionSecret, data: bytes, hash_name: str = "") -> bytes:
        """The full MAC of `data`. `hash_name`: one of HASHES, instead of the algorithm's own."""

    @abstractmethod
    def verify(self, material: VersionSecret, data: bytes, mac: bytes, hash_name: str = "") -> bool:
        """Returns True if `mac` is the MAC of `data`. Constant time."""


@dataclass(frozen=True)
class SignatureOptions:
    """The options of a signature. The last three replace the algorithm's own choice if they are set.

    Attributes:
        digested: Whether the input is a digest instead of the message.
        context: The context string, for the schemes that take one.
        raw: Whether an ECDSA signature is encoded as r || s instead of DER.
        hash_name: One of HASHES, or NO_HASH for a digest whose hash is not named.
        padding: PSS or PKCS1V15.
        salt: The length of the salt of PSS in bytes, or AUTO_SALT.
    """

    digested: bool = False
    context: bytes = b""
    raw: bool = False
    hash_name: str = ""
    padding: str = ""
    salt: int | None = None


class SignatureScheme(Scheme):
    """Signatures. The attributes tell which options of `SignatureOptions` a scheme supports."""

    operations: ClassVar[tuple[str, ...]] = ("sign", "verify", "get public key")
    hash_name = ""
    """The hash that is used unless the options name another; empty if there is no choice."""
    digest_bytes = 0
    """The length of a digest that can replace the message, unless the options name a hash; 0 if none can."""
    context_bytes: ClassVar[int] = 0
    """The maximum length of a context."""
    has_raw: ClassVar[bool] = False
    """True if the scheme also supports the encoding r || s."""
    has_padding: ClassVar[bool] = False
    """True if the options can choose a padding and a salt."""

    @abstractmethod
    def sign(self, material: VersionSecret, message: bytes, options: SignatureOptions) -> bytes:
        """The signature, in its standard encoding. The caller has called `check`."""

    @abstractmethod
    def verify(self, public_key: bytes, message: bytes, signature: bytes, options: SignatureOptions) -> bool:
        """Returns True if `signature` is valid, False for any other bytes. The caller has called `check`."""

    def check(self, message: bytes, options: SignatureOptions) -> None:
        """Raises InputRefused if this scheme does not support the message or an option."""
        if options.digested and not self.digest_bytes:
            raise InputRefused("digest", "is not supported by this algorithm; send the message")
        if options.hash_name and not self.hash_name:
            raise InputRefused("hash_algorithm", "cannot be chosen for this algorithm; leave it out")
        if (
            options.hash_name
            and options.hash_name not in HASHES
            and not (options.digested and options.hash_name == NO_HASH)
        ):
            raise InputRefused("hash_algorithm", f"must be one of {', '.join(HASHES)}, or {NO_HASH} for a digest")
        if options.digested and options.hash_name != NO_HASH:
            size = HASHES[options.hash_name].digest_size if options.hash_name else self.digest_bytes
            if len(message) != size:
                raise InputRefused(
                    "digest", f"has {len(message)} bytes; {options.hash_name or 'this algorithm'} takes {size}"
                )
        if (options.padding or options.salt is not None) and not self.has_padding:
            raise InputRefused("padding", "is supported for RSA only; leave it out, and the salt length too")
        if len(options.context) > self.context_bytes:
            limit = f"at most {self.context_bytes} bytes" if self.context_bytes else "no context"
            raise InputRefused("context", f"has {len(options.context)} bytes; this algorithm takes {limit}")
        if options.raw and not self.has_raw:
            raise InputRefused("encoding", "P1363 is supported for ECDSA only")

    def check_to_sign(self, message: bytes, options: SignatureOptions) -> None:
        """Like `check`, for a caller who may name NO_HASH: some inputs may be verified, but not signed."""
        self.check(message, options)


class KemScheme(Scheme):
    """Key encapsulation."""

    operations = ("encapsulate", "decapsulate", "get public key")

    @abstractmethod
    def encapsulate(self, public_key: bytes) -> tuple[bytes, bytes]:
        """A ciphertext and its shared secret. The library generates the randomness."""

    @abstractmethod
    def decapsulate(self, material: VersionSecret, ciphertext: bytes) -> bytes:
        """The shared secret. Raises CiphertextMalformed, CiphertextRejected."""


class PublicKeyEncryptionScheme(Scheme):
    """Encryption to a public key."""

    operations: ClassVar[tuple[str, ...]] = ("encrypt", "decrypt", "get public key")

    @abstractmethod
    def encrypt(self, public_key: bytes, plaintext: bytes) -> bytes:
        """The ciphertext. Raises PlaintextTooLong. The library generates the randomness."""

    @abstractmethod
    def decrypt(self, material: VersionSecret, ciphertext: bytes) -> bytes:
        """The plaintext. Raises CiphertextMalformed, CiphertextRejected."""
