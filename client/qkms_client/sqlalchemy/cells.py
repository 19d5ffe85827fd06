"""The stored form of a column's values, and the calls that produce it. Knows nothing of SQL.

    cell  = [index] || ciphertext, with the context {"column": name} and the index as `aad`
    index = 0xB1 || CRC-32 of the MAC key's name (4) || its version (4) || MAC[:23]
    MAC   over LP(label, name, SHA-256(value))

The index is part of the cell, so no statement can write one without the other. Its first nine bytes tell
`reencrypt` whether it is current.
"""

import zlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import TypeVar

from qkms.crypto import labels
from qkms.crypto.ciphertext import FORMAT
from qkms_client import batch
from qkms_client import errors as e
from qkms_client.consistency import linearizable
from qkms_client.sync.client import Client
from qkms_client.types import Mac

INDEX_BYTES = 32
MAX_INDEXES = 30_000
"""Values times versions in one comparison; SQLite takes 32,766 parameters."""

_INDEXED = b"\xb1"
_UNREADABLE = (
    *(e.CiphertextMalformed, e.CiphertextRejected, e.VersionNotFound, e.VersionStaged),
    *(e.VersionDisabled, e.VersionCompromised, e.VersionDestroyed, e.VersionTooOld),
)

T = TypeVar("T")


@dataclass(frozen=True)
class Cells:
    """Encrypts, decrypts and indexes the values of the column `name`."""

    source: Client | Callable[[], Client]
    key: str
    index_key: str | None
    name: str

    def encrypt(self, value: bytes) -> bytes:
        """Returns the cell for a value."""
        kms = self._connect()
        index = self._build_index(kms.mac(self.index_key, self._hash(value))) if self.index_key else b""
        return index + kms.leased_key(self.key).encrypt(value, context=self._context, aad=index).ciphertext

    def decrypt(self, cell: bytes) -> bytes:
        """Returns the value of a cell."""
        index, ciphertext = _split(cell)
        return self._connect().leased_key(self.key).decrypt(ciphertext, context=self._context, aad=index).plaintext

    def list_indexes(self, values: Sequence[bytes]) -> list[bytes]:
        """Returns the index of each value under every version of the MAC key that is still in use.

        Asks the quorum, because another process may already have written with a version that a follower lacks.
        """
        assert self.index_key
        results = self._connect().batch(
            batch.mac_all_versions(self.index_key, self._hash(value), consistency=linearizable())
            for value in values
        )
        indexes = [self._build_index(mac) for macs in results for mac in _require(macs)]
        if len(indexes) > MAX_INDEXES:
            raise ValueError(
                f"{self.name}: {len(values)} values have {len(indexes)} indexes under the versions of "
                f"{self.index_key}, and the limit is {MAX_INDEXES}; compare fewer values at once"
            )
        return indexes

    def build_current_test(self) -> Callable[[bytes], bool]:
        """Returns a test of whether a cell has the versions that are primary now."""
        kms = self._connect()
        version = kms.encrypt(self.key, b"", context=self._context, consistency=linearizable()).version
        head = b""
        if self.index_key:
            head = self._build_head(kms.mac(self.index_key, b"", consistency=linearizable()).version)

        def is_current(cell: bytes) -> bool:
            index, ciphertext = _split(cell)
            return index[:9] == head and ciphertext.startswith(FORMAT + version.to_bytes(4, "big"))

        return is_current

    def reencrypt(self, cells: Iterable[bytes]) -> list[bytes | e.QkmsError]:
        """Returns each cell under the primary versions, or why it cannot be decrypted.

        Uses no lease, which may lag behind a rotation.
        """
        kms, context = self._connect(), self._context
        results = kms.batch(
            batch.decrypt(self.key, ciphertext, context=context, aad=index)
            for index, ciphertext in map(_split, cells)
        )
        for result in results:
            if isinstance(result, e.QkmsError) and not isinstance(result, _UNREADABLE):
                raise result
        values = [result.plaintext for result in results if not isinstance(result, e.QkmsError)]
        indexes = [b""] * len(values)
        if self.index_key:
            macs = kms.batch(batch.mac(self.index_key, self._hash(value)) for value in values)
            indexes = [self._build_index(_require(mac)) for mac in macs]
        encrypted = kms.batch(
            batch.encrypt(self.key, value, context=context, aad=index)
            for value, index in zip(values, indexes, strict=True)
        )
        renewed = (index + _require(each).ciphertext for index, each in zip(indexes, encrypted, strict=True))
        return [result if isinstance(result, e.QkmsError) else next(renewed) for result in results]

    @property
    def _context(self) -> dict[str, str]:
        return {"column": self.name}

    def _connect(self) -> Client:
        kms = self.source if isinstance(self.source, Client) else self.source()
        if not isinstance(kms, Client):
            raise TypeError(f"{self.name}: kms must return a Client, not {type(kms).__name__}")
        return kms

    def _hash(self, value: bytes) -> bytes:
        return labels.lp(labels.BLIND_INDEX, self.name, sha256(value).digest())

    def _build_head(self, version: int) -> bytes:
        assert self.index_key
        return _INDEXED + zlib.crc32(self.index_key.encode()).to_bytes(4, "big") + version.to_bytes(4, "big")

    def _build_index(self, mac: Mac) -> bytes:
        return (self._build_head(mac.version) + mac.mac)[:INDEX_BYTES]


def _split(cell: bytes) -> tuple[bytes, bytes]:
    """Returns the index, which is empty if the cell has none, and the ciphertext."""
    return (cell[:INDEX_BYTES], cell[INDEX_BYTES:]) if cell.startswith(_INDEXED) else (b"", cell)


def _require(result: T | e.QkmsError) -> T:
    if isinstance(result, e.QkmsError):
        raise result
    return result
