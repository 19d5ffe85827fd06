"""Results that hold a secret: redacted in repr, never pickled, not comparable with ==.

The attributes hold the bytes. Python cannot wipe them: drop the object when you
are done.
"""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import NoReturn

from qkms.crypto.session import Party, SessionKeys, fingerprint
from qkms_client.types.access import AccessToken
from qkms_client.types.enums import Grade
from qkms_client.types.header import Header


class _Redacted:
    """Prevents a secret from accidentally entering logs, tracebacks, pickles and caches."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(redacted)"

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"a {type(self).__name__} holds a secret and cannot be pickled")


@dataclass(frozen=True, repr=False, eq=False)
class DataKey(_Redacted):
    """A data key of 32 bytes (`plaintext`; empty if not requested) and its encrypted form."""

    plaintext: bytes
    ciphertext: bytes
    version: int
    grade: Grade
    header: Header | None = field(default=None)


@dataclass(frozen=True, repr=False, eq=False)
class DerivedKey(_Redacted):
    """A derived key. The same key, version, context and length always give the same result."""

    key: bytes
    version: int
    grade: Grade
    header: Header | None = field(default=None)


@dataclass(frozen=True, repr=False, eq=False)
class Encapsulated(_Redacted):
    """A new shared secret of 32 bytes, and the ciphertext from which the key version recovers it."""

    shared_secret: bytes
    ciphertext: bytes
    version: int
    grade: Grade
    header: Header | None = field(default=None)


@dataclass(frozen=True, repr=False, eq=False)
class Decapsulated(_Redacted):
    """The shared secret (32 bytes) of a ciphertext. An altered ciphertext gives a different secret."""

    shared_secret: bytes
    version: int
    header: Header | None = field(default=None)


@dataclass(frozen=True, repr=False, eq=False)
class Decrypted(_Redacted):
    """A plaintext, and the version that decrypted it."""

    plaintext: bytes
    version: int
    header: Header | None = field(default=None)


@dataclass(frozen=True, repr=False, eq=False)
class IssuedToken(_Redacted):
    """A new access token, and its record. The cluster cannot show the token again."""

    token: str
    record: AccessToken


@dataclass(frozen=True, repr=False, eq=False)
class ExportedMaterial(_Redacted):
    """The material of an exported version, in the format for import; private keys are PKCS #8 in DER."""

    material: bytes
    version: int
    grade: Grade
    header: Header | None = field(default=None)


class EstablishedSession(_Redacted):
    """A session that both ends have confirmed: each has proven that it holds the same keys.

    `party`: this end's role. Use the keys until `expire_time`, and only between these two ends.
    `authentication_problem`: why the peer is not authenticated; empty if it is.
    """

    def __init__(
        self,
        keys: SessionKeys,
        *,
        session_id: str,
        party: Party,
        initiator: str,
        responder: str,
        grade: Grade,
        root_epoch: int,
        expire_time: datetime | None,
        authentication_problem: str = "its proof was not checked",
    ) -> None:
        self._keys = keys
        self.session_id = session_id
        self.party = party
        self.initiator = initiator
        self.responder = responder
        self.grade = grade
        self.root_epoch = root_epoch
        self.expire_time = expire_time
        self.authentication_problem = authentication_problem

    @property
    def authenticated(self) -> bool:
        """Whether the peer has proven with its certificate that it is `peer`, so that no node is in the middle."""
        return not self.authentication_problem

    @property
    def peer(self) -> str:
        """The principal at the other end."""
        return self.responder if self.party is Party.INITIATOR else self.initiator

    def fingerprint(self) -> str:
        """32 hexadecimal digits, equal at both ends. Not secret: compare them by voice."""
        return fingerprint(self._keys)

    def send_key(self) -> bytes:
        """The key (32 bytes) for data that this end sends; equal to the peer's receive_key. Secret."""
        keys = self._keys
        return keys.initiator_to_responder if self.party is Party.INITIATOR else keys.responder_to_initiator

    def receive_key(self) -> bytes:
        """The key (32 bytes) for data that this end receives; equal to the peer's send_key. Secret."""
        keys = self._keys
        return keys.responder_to_initiator if self.party is Party.INITIATOR else keys.initiator_to_responder

    def exporter_key(self) -> bytes:
        """The key (32 bytes) to derive further keys from; equal at both ends. Secret."""
        return self._keys.exporter

    def expired(self, now: datetime | None = None) -> bool:
        """Whether the session has expired at `now`, by default this machine's time."""
        return self.expire_time is not None and (now or datetime.now(UTC)) >= self.expire_time

    def __repr__(self) -> str:
        return (
            f"EstablishedSession({self.session_id}, peer={self.peer}, grade={self.grade}, "
            f"authenticated={self.authenticated}, fingerprint={self.fingerprint()}, keys redacted)"
        )
