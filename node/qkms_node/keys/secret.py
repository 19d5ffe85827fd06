"""Types for secrets: bytes in a buffer that can be wiped and does not leak by accident.

`qkms.redacted` blocks printing, pickling, copying, hashing and `==`; this module
blocks use after wiping. `reveal` returns a view of the buffer, not a copy, and
`filled` lets the library write into the buffer, so that a long-lived secret has one
place in memory. A buffer is wiped on request, or when its secret and all views are
gone. The threat model lists what wiping does not reach (copies inside the libraries, swap).
"""

from collections.abc import Callable
from types import TracebackType
from typing import Any, ClassVar, NoReturn, Self, SupportsIndex, cast

from qkms.crypto.hkdf import Octets
from qkms.errors import InvalidInput
from qkms.redacted import Redacted
from qkms_node.keys.errors import SecretWiped

SECRET_BYTES = 32
MAX_MATERIAL_BYTES = 4096
SALT_BYTES = 16


class _Buffer(bytearray):
    """Wiped when the last reference to it, including views, is gone.

    The buffer does this and not the secret, because a view can outlive a temporary secret:
    a cipher would then use 32 zero bytes as its key.
    """

    def __repr__(self) -> str:
        return "_Buffer(redacted)"

    __str__ = __repr__

    def __reduce_ex__(self, protocol: SupportsIndex) -> NoReturn:
        raise TypeError("the buffer of a secret cannot be pickled or copied")

    def __del__(self) -> None:
        self[:] = bytes(len(self))


class Secret(Redacted):
    """Exactly 32 secret bytes, copied from `data`. Raises InvalidInput for any other length."""

    __slots__ = ("_buffer", "_wiped")

    SIZES: ClassVar[range] = range(SECRET_BYTES, SECRET_BYTES + 1)
    """The allowed lengths of this kind of secret, in bytes."""

    def __init__(self, data: Octets) -> None:
        self._check_size(len(data))
        self._buffer = _Buffer(data)
        self._wiped = False

    @classmethod
    def filled(cls, write: Callable[[bytearray], int], size: int = SECRET_BYTES) -> Self:
        """Creates a secret of `size` bytes; `write` fills its buffer and returns the number of bytes written.

        If `write` raises, the buffer is wiped and the exception propagates. Raises InvalidInput
        if this kind of secret cannot have `size` bytes, or if another number was written.
        """
        cls._check_size(size)
        secret = cls(bytes(size))
        try:
            written = write(secret._buffer)
        except BaseException:
            secret.wipe()
            raise
        if written != size:
            secret.wipe()
            raise InvalidInput(f"{cls.__name__} has {size} bytes, but {written} were written")
        return secret

    @classmethod
    def _check_size(cls, size: int) -> None:
        if size not in cls.SIZES:
            least, most = cls.SIZES[0], cls.SIZES[-1]
            allowed = f"{least}" if least == most else f"{least} to {most}"
            raise InvalidInput(f"{cls.__name__} must have {allowed} bytes, not {size}")

    @property
    def wiped(self) -> bool:
        """Whether `wipe` has begun."""
        return self._wiped

    def reveal(self) -> memoryview:
        """A read-only view of the bytes, for one cryptographic call. Raises SecretWiped.

        Do not keep it: `wipe` zeroes it too.
        """
        if self._wiped:
            raise SecretWiped(f"this {type(self).__name__} has been wiped")
        return memoryview(self._buffer).toreadonly()

    def wipe(self) -> None:
        """Overwrites the buffer with zeros; can be called repeatedly."""
        if not self._wiped:
            self._wiped = True
            self._buffer[:] = bytes(len(self._buffer))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.wipe()


class RootSecret(Secret):
    """The root of one epoch, R_e."""

    __slots__ = ()


class KeyEncryptionKey(Secret):
    """KEK_e, which wraps key versions under epoch e."""

    __slots__ = ()


class VersionSalt(Secret):
    """The salt of an imported version (`keys.hierarchy.salt`). Copies of the version share it."""

    __slots__ = ()

    SIZES = range(SALT_BYTES, SALT_BYTES + 1)


class VersionSecret(Secret):
    """The material of one key version, K_v: 32 to 4096 bytes in the encoding of its algorithm.

    An imported version may have a `salt`, which is wrapped and unwrapped with the material. Every value that the
    ledger stores about the material depends on the salt (`keys.hierarchy.salt`).
    """

    __slots__ = ("_loaded", "salt")

    SIZES = range(SECRET_BYTES, MAX_MATERIAL_BYTES + 1)

    def __init__(self, data: Octets) -> None:
        super().__init__(data)
        self._loaded: tuple[object, Any] | None = None
        self.salt: VersionSalt | None = None

    def loaded[K](self, load: Callable[[memoryview], K]) -> K:
        """The library's key object that `load` makes of the material, kept until `wipe`. Raises SecretWiped."""
        kept = self._loaded
        if kept is None or kept[0] != load:
            kept = self._loaded = (load, load(self.reveal()))
            if self._wiped:  # by another thread, while this one was loading
                self._loaded = None
                raise SecretWiped("this VersionSecret has been wiped")
        return cast(K, kept[1])

    def wipe(self) -> None:
        """Also releases the salt, and the library's key object; OpenSSL zeroes private keys when it frees them."""
        super().wipe()
        self._loaded = self.salt = None


class QkdSecret(Secret):
    """A key delivered by a QKD link."""

    __slots__ = ()


class LocalSealKey(Secret):
    """The content of a node's key file."""

    __slots__ = ()
