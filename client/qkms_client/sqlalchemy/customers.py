"""The cells of a column with a key for each customer, as in "customer-{customer_id}". Knows nothing of SQL.

    cell   = [index] || ciphertext || the key's time of creation (6) || ending
    ending = "@" || mark of the keys' names || mark of the column || "/" || the customer's id

The id chooses the key, so a cell can be read without its row. The column's check, not this module, proves that
the id is that of the row. It also proves the marks, so no cell has another name or index key than the model.

Another cluster may have erased a customer with the same id. So a value counts as erased only if the erased key was
created at the time that the cell names. Likewise, an index has a check value of its key in place of the CRC-32 of
the key's name. So a process can tell that its searches would miss a cell, even if it may not decrypt.
"""

import os
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256
from typing import Any, NoReturn
from uuid import UUID
from weakref import WeakKeyDictionary

from qkms.crypto import labels
from qkms.crypto.ciphertext import FORMAT, OVERHEAD
from qkms_client import errors as e
from qkms_client.consistency import linearizable
from qkms_client.flows.crypto.lease_book import BARRED_S, MAX_LEASES
from qkms_client.sqlalchemy.cells import HEAD_BYTES, UNREADABLE, BuildMac, Cells
from qkms_client.sync.client import Client
from qkms_client.types import Encrypted

DISABLED_S = 1.0
"""Time for which a disabled key is not asked for again, so that its rows do not cost a call each."""

_TEMPLATE = re.compile(r"(keys/[^{}]+)\{([^{}]+)\}([^{}]*)")
_ID = re.compile(r"0|[1-9][0-9]{0,18}|[0-9a-f]{32}")
_MARK_DIGITS = 6
_TIME_BYTES = 6
_FOREIGN = (e.CiphertextRejected, e.KeyNotFound, e.VersionNotFound)
CLEARED = FORMAT + bytes(4)
"""The beginning of a cell that `reencrypt` has cleared. No key has a version 0."""

_REFUSED: WeakKeyDictionary[Client, dict[tuple[str, int], tuple[float, Unreadable]]] = WeakKeyDictionary()
"""By the name of a key and its time of creation, until when its values are unreadable without a call."""


@dataclass(frozen=True)
class Unreadable:
    """Stands for a value whose customer's key is erased (`is_erased`), or is disabled and may come back.

    It cannot pass for a value or for NULL: `str()` and `bool()` raise KeyDeleted or KeyDisabled.
    """

    key: str
    is_erased: bool

    def _refuse(self) -> NoReturn:
        kind, state = (e.KeyDeleted, "erased") if self.is_erased else (e.KeyDisabled, "disabled")
        raise kind(f"{self.key} is {state}; test for Unreadable before you use a value of this column")

    __bool__ = __str__ = _refuse


@dataclass
class OwnCells(Cells):
    """The cells of one customer. All columns have one context, so that a customer needs only one lease."""

    ending: bytes = b""

    def __post_init__(self) -> None:
        self._context = {"use": "columns"}
        self._aad = labels.lp(self.name)

    def build_cleared(self) -> bytes:
        """Returns a cell that reads as erased. Its random bytes conflict with no other row in a unique index."""
        return CLEARED + os.urandom(OVERHEAD - len(CLEARED)) + self.ending

    def read_create_ms(self, cell: bytes) -> int:
        """Returns when the key was created under which a cell was written."""
        return int.from_bytes(cell[-len(self.ending) - _TIME_BYTES : -len(self.ending)])

    def _build_tail(self, encrypted: Encrypted) -> bytes:
        if not encrypted.key_create_ms:
            raise _refuse_release(self.name)
        return encrypted.key_create_ms.to_bytes(_TIME_BYTES) + self.ending

    def _attribute(self, error: e.QkmsError, cell: bytes) -> e.QkmsError:
        is_ended = isinstance(error, e.KeyDeleted | e.KeyDisabled) and not cell.startswith(CLEARED)
        if is_ended and "create_ms" not in error.metadata:
            return _refuse_release(self.name)
        if is_ended and error.metadata["create_ms"] != str(self.read_create_ms(cell)):
            return e.KeyNotFound(
                f"a value of {self.name} was written under another {self.key} than the one that is erased or "
                "disabled here; check that the profile names the right cluster. If the key was imported there, or "
                "its time was corrected, restore and enable it, and run reencrypt; if it is erased for good, "
                "delete the row"
            )
        return error

    def _open(self, cell: bytes) -> tuple[bytes, bytes] | e.QkmsError:
        """Accepts any mark of a column, because `reencrypt` also reads cells with a former name or index key."""
        body, ending = cell[: -len(self.ending)], cell[-len(self.ending) :]
        start, end = 1 + _MARK_DIGITS, 1 + 2 * _MARK_DIGITS
        if ending != self.ending and ending != self.ending[:start] + ending[start:end] + self.ending[end:]:
            return _refuse_ending(self.name)
        if body.startswith(CLEARED):
            return e.KeyDeleted(f"{self.key} is erased")
        return super()._open(body[:-_TIME_BYTES])


@dataclass
class CustomerCells(Cells):
    """Indexes with the key that all customers share, and decrypts with the key that each cell names."""

    _OF_ONE_CUSTOMER = (e.KeyDeleted, e.KeyDisabled, e.KeyNotFound, e.NoPrimaryVersion, *UNREADABLE)

    def __post_init__(self) -> None:
        if not (found := _TEMPLATE.fullmatch(self.key)):
            raise ValueError("a key for each customer has a prefix and one column, as in 'customer-{customer_id}'")
        self._prefix, self.customer, self._suffix = found.groups()
        described = labels.lp(self._prefix, self._suffix), labels.lp(self.name, self.index_key or "")
        self.mark = "".join(sha256(each).hexdigest()[:_MARK_DIGITS] for each in described)
        self._recall = lru_cache(MAX_LEASES)(self._build_own)

    def of(self, customer: object) -> OwnCells:
        """Returns the cells of one customer. Raises InvalidField unless it is a natural number or a UUID."""
        text = str(customer).lower() if isinstance(customer, int | UUID | str) else ""
        if own := self._recall((text.replace("-", "") if len(text) == 36 else text).encode()):
            return own
        raise e.InvalidField(f"{self.name} needs a UUID, or an integer from 0 on, in {self.customer} of each row")

    def decrypt(self, cell: bytes) -> Any:
        """Returns the value, or Unreadable. Other failures raise, so that no outage looks like an erasure."""
        if not (own := self._recall(cell[-33:].rpartition(b"/")[2])):
            raise _refuse_ending(self.name)
        if _REFUSED:
            known = _REFUSED.get(self._connect(), {}).get((own.key, own.read_create_ms(cell)))
            if known and time.monotonic() < known[0]:
                return known[1]
        try:
            return own.decrypt(cell)
        except (e.KeyDeleted, e.KeyDisabled) as error:
            if (meant := own._attribute(error, cell)) is not error:
                raise meant from error
            unreadable = Unreadable(own.key, isinstance(error, e.KeyDeleted))
        if not cell.startswith(CLEARED):  # That says nothing about the key, which a restore may bring back.
            refused = _REFUSED.setdefault(self._connect(), {})
            if len(refused) >= MAX_LEASES:
                refused.clear()
            until = time.monotonic() + (BARRED_S if unreadable.is_erased else DISABLED_S)
            refused[own.key, own.read_create_ms(cell)] = until, unreadable
        return unreadable

    def require_found(self, sample: list[bytes], *, is_write: bool) -> bool:
        """Tests only the cluster and the index's version, because the check proves the names.

        The sample has one cell of each customer. Most decide, because a few may be damaged or stray. An index
        proves itself by its head. Without an index, only decrypting tells, which can raise PermissionDenied.
        A write that searches nothing needs no quorum, and does not mind an index under an ended version.
        """
        heads = set[bytes]()
        if sample and self.index_key:
            [indexes] = self.index_every_version([b""], None if is_write else linearizable())
            heads = {index[:HEAD_BYTES] for index in indexes}
        results = [self._try_decrypt(cell) for cell in sample if cell[:HEAD_BYTES] not in heads]
        if not is_write and any(isinstance(each, bytes) for each in results):
            raise self._refuse_old_index()
        errors = [each for each in results if isinstance(each, e.QkmsError)]
        foreign = [each for each in errors if self.index_key or isinstance(each, _FOREIGN)]
        if len(foreign) > (own := len(sample) - len(errors)):
            raise e.CiphertextRejected(
                f"the stored values of {self.name} belong to another cluster, or to an ended version of the index "
                "key; check that the profile names the right cluster. If it does, run reencrypt, and mend the "
                "rows in its `failed`"
            ) from foreign[0]
        return own > 0

    def _try_decrypt(self, cell: bytes) -> object:
        try:
            return self.decrypt(cell)
        except self._OF_ONE_CUSTOMER as error:
            return error
        except e.PermissionDenied as error:
            if not self.index_key:
                raise
            return error

    def index_one(self, value: bytes) -> bytes:
        """Returns the index that a value has now."""
        return self.index_all([value])[0]

    def _index_messages(self, messages: Sequence[bytes], build: BuildMac) -> list[list[bytes]]:
        """Each batch fetches the check values too. Stored ones could outlast a restore, or a change of cluster."""
        while True:
            probes, *indexes = super()._index_messages([labels.lp(labels.BLIND_INDEX), *messages], build)
            heads = {each[:HEAD_BYTES]: each[:1] + each[HEAD_BYTES:][:4] + each[5:HEAD_BYTES] for each in probes}
            with suppress(KeyError):  # The key was rotated in the middle of the batch.
                return [[heads[index[:HEAD_BYTES]] + index[HEAD_BYTES:] for index in each] for each in indexes]

    def fetch_heads(self) -> dict[int, bytes]:
        """The keys of different customers have different versions."""
        return {}

    def _build_own(self, digits: bytes) -> OwnCells | None:
        if not _ID.fullmatch(text := digits.decode("latin-1")):
            return None
        key = f"{self._prefix}{UUID(text) if len(text) == 32 else text}{self._suffix}"
        return OwnCells(self.source, key, self.index_key, self.name, f"@{self.mark}/{text}".encode())


def build_cells(source: Any, key: str, index_key: str | None, name: str) -> Cells:
    """Returns the cells of a column, with one key or with one for each customer."""
    if index_key and "{" in index_key:
        raise ValueError("index_key must be one key for all customers, or else a search could miss rows")
    return (CustomerCells if "{" in key else Cells)(source, key, index_key, name)


def _refuse_release(name: str) -> e.QkmsError:
    return e.UpgradeRequired(f"{name} has a key for each customer, which needs nodes of 0.14.0; upgrade them")


def _refuse_ending(name: str) -> e.QkmsError:
    return e.CiphertextMalformed(
        f"a value of {name} is not encrypted for the customer of its row; reencrypt moves values with from_key or "
        "from_plaintext, but never from another customer"
    )
