"""Copy-on-write tables with constant-time captures, and a checksum over their contents.

A table is split into shards by a checksum of the key. A capture shares the
shards; the first change to a shard afterwards copies that shard. So a capture
takes the same time for a million records as for ten, and uses memory only for the
shards that change while it is in use. The iteration order depends only on the
sequence of changes.

Every added or removed record updates one sum: SHA-256 of its table's name and its
encoding, added modulo 2**256. The sum does not depend on the order of changes, and
the cost of a change does not grow with the ledger. The sum detects accidental
divergence between nodes; it does not authenticate: an attacker who can choose many
records can find two sets with equal sums (Wagner's generalised birthday attack).
"""

import hashlib
import zlib
from collections.abc import ItemsView, Iterable, Iterator, Mapping, MutableMapping, ValuesView
from functools import partial
from itertools import compress
from typing import Any, overload

import msgspec

from qkms_node.ledger.store.changes import Changes

SHARDS = 1024
BLOCK = 512
SUM_BYTES = 32


encode = msgspec.msgpack.Encoder().encode
_crc32 = zlib.crc32
_sha256 = hashlib.sha256
_from_bytes = partial(int.from_bytes, byteorder="big")
_MODULUS = 1 << (8 * SUM_BYTES)
_PAIR = b"\x92"  # how msgpack begins an array of two


class Sum:
    """The sum over all items. An item's hash covers its table's prefix (`prefix_of`) and its encoding."""

    __slots__ = ("_value",)

    def __init__(self, start: bytes = b"") -> None:
        self._value = _from_bytes(start)  # reduced modulo 2**256 when it is read

    def add(self, prefix: bytes, item: object, times: int = 1) -> None:
        """Counts an `item` that was added to its table."""
        self._value += times * _from_bytes(_sha256(prefix + encode(item)).digest())

    def remove(self, prefix: bytes, item: object) -> None:
        """Discounts an `item` that was removed from its table."""
        self._value -= _from_bytes(_sha256(prefix + encode(item)).digest())

    def add_encoded(self, prefix: bytes, items: Iterable[bytes]) -> None:
        """Like `add`, for items that are already encoded."""
        self._value += sum(_from_bytes(_sha256(prefix + item).digest()) for item in items)

    def remove_encoded(self, prefix: bytes, items: Iterable[bytes]) -> None:
        """Like `remove`, for items that are already encoded."""
        self._value -= sum(_from_bytes(_sha256(prefix + item).digest()) for item in items)

    def to_bytes(self) -> bytes:
        """32 bytes, big-endian."""
        return (self._value % _MODULUS).to_bytes(SUM_BYTES, "big")

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sum) and self.to_bytes() == other.to_bytes()

    __hash__ = None  # type: ignore[assignment]  # mutable


class Total(Sum):
    """The sum of a whole ledger.

    The tables that continuous backups omit are summed separately, in `omitted`. So the sum is available both with
    and without them.
    """

    __slots__ = ("omitted",)

    def __init__(self) -> None:
        super().__init__()
        self.omitted = Sum()

    def to_bytes(self) -> bytes:
        """32 bytes, big-endian."""
        return ((self._value + self.omitted._value) % _MODULUS).to_bytes(SUM_BYTES, "big")

    def to_bytes_without_omitted(self) -> bytes:
        """Returns the sum without the tables that continuous backups omit, as 32 bytes, big-endian."""
        return super().to_bytes()


def shard_of(stored: bytes) -> int:
    """The number of the shard that holds an encoded key."""
    return _crc32(stored) % SHARDS


def prefix_of(name: str) -> bytes:
    """The prefix that is hashed before every item of the table `name`."""
    return name.encode() + b"\0"


class Table[K, V](MutableMapping[K, V]):
    """A mapping of immutable records; every change updates the sum that the table is attached to.

    Keys are stored encoded, so the cyclic garbage collector tracks neither them nor the records. Before
    Python 3.14, it does not track their shards either.
    """

    __slots__ = ("_count", "_name", "_noted", "_prefix", "_shards", "_shared", "_sum", "changes")

    def __init__(self) -> None:
        self._name = ""
        self._prefix = b""
        self._sum = Sum()
        self._noted = Changes()
        self._shards: list[dict[bytes, V]] = [{}] * SHARDS  # all begin as one empty shard, which is shared
        self._shared = bytearray(b"\1" * SHARDS)  # 1: this shard must be copied before it is changed
        self._count = 0
        self.changes = 0
        """Number of times that a record was set or deleted."""

    def attach(self, name: str, total: Sum, noted: Changes | None = None) -> None:
        """Sets the name of the table, the sum that it updates, and where it notes changes. It must be empty."""
        assert not self._count
        self._name = name
        self._prefix = prefix_of(name) + _PAIR
        self._sum = total
        self._noted = noted or Changes()

    def capture(self) -> Captured[V]:
        """A snapshot of the items, for one pass on any thread while changes continue."""
        self._shared = bytearray(b"\1" * SHARDS)
        return _by_shard(self._shards.copy() if self._count else [])

    def fill(self, rows: Iterable[tuple[K, V]]) -> None:
        """Adds items whose keys are new; the caller updates the sum."""
        for key, value in rows:
            stored = encode(key)
            self._insert(stored, value, self._own(stored))

    def become(self, items: Mapping[K, V]) -> None:
        """Replaces all items by these."""
        for key in list(self):
            del self[key]
        self.update(items)

    def dismantle(self) -> Iterator[None]:
        """Frees a table that is no longer used, one shard per step."""
        while self._shards:
            if self._shards.pop():
                yield

    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get[T](self, key: K, /, default: V | T) -> V | T: ...
    def get(self, key: K, /, default: Any = None) -> Any:
        stored = encode(key)
        return self._shards[_crc32(stored) % SHARDS].get(stored, default)

    def __getitem__(self, key: K) -> V:
        stored = encode(key)
        try:
            return self._shards[_crc32(stored) % SHARDS][stored]
        except KeyError:
            raise KeyError(key) from None

    def __contains__(self, key: object) -> bool:
        stored = encode(key)
        return stored in self._shards[_crc32(stored) % SHARDS]

    def __setitem__(self, key: K, value: V) -> None:
        self.changes += 1
        stored = encode(key)
        shard = self._own(stored)
        old = shard.get(stored)
        if old is None:
            self._insert(stored, value, shard)
        else:
            self._sum.remove(self._prefix + stored, old)
            shard[stored] = value
        record = encode(value)
        self._sum.add(self._prefix + stored, msgspec.Raw(record))
        self._noted.note(self._name, stored, record)

    def __delitem__(self, key: K) -> None:
        self.changes += 1
        stored = encode(key)
        value = self._own(stored).pop(stored)
        self._count -= 1
        self._sum.remove(self._prefix + stored, value)
        self._noted.note(self._name, stored, b"")

    def __iter__(self) -> Iterator[K]:
        for shard in self.filled():
            for stored in shard:
                yield _decode_key(stored)

    def items(self) -> ItemsView[K, V]:
        """A view that reads each shard once."""
        return _Items(self)

    def values(self) -> ValuesView[V]:
        """A view that reads each shard once."""
        return _Values(self)

    def filled(self) -> Iterable[dict[bytes, V]]:
        """The shards that hold records, by encoded key."""
        return filter(None, self._shards) if self._count else ()

    def shard(self, number: int) -> list[K]:
        """The keys in one of the SHARDS shards, to go through a large table in parts."""
        return [_decode_key(stored) for stored in self._shards[number]]

    def __len__(self) -> int:
        return self._count

    def _own(self, stored: bytes) -> dict[bytes, V]:
        """The shard of a key, ready to be changed: copied first if a capture may be reading it."""
        place = _crc32(stored) % SHARDS
        if self._shared[place]:
            self._shards[place] = self._shards[place].copy()
            self._shared[place] = 0
        return self._shards[place]

    def _insert(self, stored: bytes, value: V, shard: dict[bytes, V]) -> None:
        shard[stored] = value
        self._count += 1


class _Items[K, V](ItemsView[K, V]):
    _mapping: Table[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        for shard in self._mapping.filled():
            for stored, value in shard.items():
                yield _decode_key(stored), value


class _Values[V](ValuesView[V]):
    _mapping: Table[Any, V]

    def __iter__(self) -> Iterator[V]:
        for shard in self._mapping.filled():
            yield from shard.values()


type Captured[V] = Iterator[tuple[msgspec.Raw, V]]  # the encoded key and the record


def _by_shard[V](shards: list[dict[bytes, V]]) -> Captured[V]:
    for place in compress(range(SHARDS), shards):
        for stored, value in shards[place].items():
            yield msgspec.Raw(stored), value
        shards[place] = {}  # frees the shard if the table has copied it since


def _decode_key(stored: bytes) -> Any:
    key = msgspec.msgpack.decode(stored)
    return tuple(key) if isinstance(key, list) else key
