"""Interface between the SAE APIs and their source of keys, and the errors that the APIs turn into responses.

A KME and a node of the cluster each have their own `Supply`. The APIs handle HTTP and the two protocols; a supply
handles neither. Every method may raise RefusedError, UnauthorizedError and UnavailableError, and nothing else.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from qkms_qkd.etsi014.messages import EXTENSION_NOT_MET, KEYS_NOT_FOUND, SIZE_NOT_MULTIPLE_OF_8
from qkms_qkd.link import QkdKey


class RefusedError(Exception):
    """The request is wrong: status 400 with this message. `code` is our stable code for the audit."""

    code = "REQUEST_REFUSED"


class KeysNotFoundError(RefusedError):
    """A requested key is not held here, or no longer."""

    code = "SAE_KEY_NOT_FOUND"

    def __init__(self) -> None:
        super().__init__(KEYS_NOT_FOUND)


class WrongSizeError(RefusedError):
    """A requested key has another size than the slave expects."""

    def __init__(self, size_bits: int) -> None:
        super().__init__(f"key_size differs from the {size_bits} bits that the master drew; no key was collected")


class ExtensionNotMetError(RefusedError):
    """A mandatory extension is supported but cannot be met now."""

    code = "EXTENSION_NOT_MET"

    def __init__(self) -> None:
        super().__init__(EXTENSION_NOT_MET)


class UnauthorizedError(Exception):
    """The caller is not a party to the request: status 401 without a body."""

    code = "PERMISSION_DENIED"


class UnavailableError(Exception):
    """The request is valid but cannot be served now: status 503 with this message and our stable code."""

    def __init__(self, code: str, message: str, retry_after_s: float | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.retry_after_s = retry_after_s


@dataclass(frozen=True, slots=True)
class Caller:
    """The caller: the SAE that its certificate identifies, and the certificate's principal."""

    sae: str
    principal: str


@dataclass(frozen=True, slots=True)
class SupplyLimits:
    """The limits of a supply. Sizes are in bits.

    Attributes:
        additional: How many slave SAEs a request may name besides the one in its path.
        extensions: The names of the supported mandatory extensions.
        algorithm: The source of the keys, as SKIP reports it.
    """

    size_bits: int
    min_size_bits: int
    max_size_bits: int
    max_stored: int
    max_per_request: int
    additional: int = 0
    extensions: frozenset[str] = frozenset()
    algorithm: str = "QKD"

    def check(self, number: int, size_bits: int) -> None:
        """Raises RefusedError unless one request may ask for this many keys of this size."""
        if size_bits % 8:
            raise RefusedError(SIZE_NOT_MULTIPLE_OF_8)
        if not self.min_size_bits <= size_bits <= self.max_size_bits:
            raise RefusedError(f"size shall be from {self.min_size_bits} to {self.max_size_bits}")
        if not 1 <= number <= self.max_per_request:
            raise RefusedError(f"number shall be from 1 to {self.max_per_request}")

    def check_ids(self, key_ids: Sequence[str]) -> None:
        """Raises RefusedError unless one request may ask for these keys."""
        if not 1 <= len(key_ids) <= self.max_per_request:
            raise RefusedError(f"key_IDs shall name 1 to {self.max_per_request} keys")
        if len(set(key_ids)) != len(key_ids):
            raise RefusedError("key_IDs shall not name a key twice")


@dataclass(frozen=True, slots=True)
class PairStatus:
    """State of a pair of SAEs. `stored`: the number of keys of the default size that can be drawn.

    `max_per_request`: if this pair has a lower limit than the supply.
    """

    source_kme: str
    target_kme: str
    stored: int
    extension: dict[str, Any] | None = None
    max_per_request: int | None = None


@dataclass(frozen=True, slots=True)
class Demand:
    """A master's request for keys.

    Attributes:
        slaves: The slave SAEs, beginning with the one in the request's path.
        mandatory: The names and values of mandatory extensions. A name may be repeated, and each value must be
            met.
        names_relays: Whether the response can name the relays of a key. If it cannot, relayed keys are not
            allowed.
    """

    slaves: tuple[str, ...]
    number: int
    size_bits: int
    mandatory: Sequence[tuple[str, Any]] = ()
    names_relays: bool = True


@dataclass(frozen=True, slots=True)
class SuppliedKey:
    """One key and its `key_extension`."""

    key: QkdKey
    extension: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class DeliveredKeys:
    """Keys for one party, and their `key_container_extension`."""

    keys: list[SuppliedKey]
    extension: dict[str, Any] | None = None


class Supply(Protocol):
    """Keys for pairs of SAEs, each delivered once to each party."""

    @property
    def terms(self) -> SupplyLimits:
        """The limits, which are the same for every pair."""
        ...

    async def remotes(self, caller: Caller) -> list[str]:
        """The SAEs that may share keys with the caller."""
        ...

    async def status(self, caller: Caller, slave: str) -> PairStatus:
        """The state of the pair of the caller, as master, and this slave."""
        ...

    async def draw(self, caller: Caller, demand: Demand) -> DeliveredKeys:
        """Draws fresh keys for the caller as master, held for every slave."""
        ...

    async def collect(
        self, caller: Caller, master: str, key_ids: Sequence[str], size_bits: int | None = None
    ) -> DeliveredKeys:
        """Collects the keys of these ids (UUIDs, lower case) that `master` drew for the caller; all or none.

        `size_bits`: the size that each must have.
        """
        ...

    async def entropy(self, caller: Caller, size_bytes: int) -> bytes:
        """This many random bytes."""
        ...
