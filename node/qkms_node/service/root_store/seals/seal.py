"""The interface of a seal, and its errors.

A seal encrypts the content of the root store for the disk, and decrypts it. Creating a seal may need a secret that
is not stored on the node; an operator then supplies it. The mode `peers` needs no seal, because it stores nothing.
"""

from typing import Protocol, runtime_checkable


class SealError(Exception):
    """A seal cannot be created or used as configured; the message names the file or token and the remedy."""

    code = "SEAL_UNUSABLE"


class SecretNeeded(SealError):
    """The node lacks the secret of this seal: supply it with `qkms-node unseal` or `qkms unseal`."""

    code = "SECRET_NEEDED"


class SealRejected(SealError):
    """Sealed data cannot be opened: wrong secret or key, sealed by another node, or altered."""

    code = "SEAL_REJECTED"


class PinRejected(SealRejected):
    """A token has refused the login. Sending the same PIN again may lock its user."""


class PinUnanswered(SealError):
    """A token got the PIN, and has not answered. It may have counted a wrong attempt."""


class SessionLost(SealError):
    """A token no longer works in the session that was opened; a new login may help."""


class Seal(Protocol):
    """Seals and opens the root store's content."""

    def seal(self, payload: bytes) -> bytes:
        """Encrypts `payload` for the disk. Raises SealError."""
        ...

    def open(self, data: bytes) -> bytes:
        """The inverse of `seal`. Raises SealRejected or another SealError."""
        ...

    def wipe(self) -> None:
        """Wipes the secret of the seal, which cannot be used afterwards."""
        ...


@runtime_checkable
class SessionSeal(Seal, Protocol):
    """A seal whose methods may raise SessionLost."""

    def log_in(self, pin: bytes) -> None:
        """Replaces the session. Raises PinRejected, or another SealError."""
        ...
