"""TTLV, the encoding of KMIP: tag (3 bytes), type (1), length (4), value, padded to 8 bytes. Pure and bounded."""

import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any

from qkms_node.errors import QkmsError

MAX_DEPTH = 16
MAX_ITEMS = 10_000
HEADER_BYTES = 8


class Malformed(QkmsError):
    """Bytes that are not valid TTLV, or an item of the wrong type; the message says why."""

    def __init__(self, message: str) -> None:
        super().__init__("INVALID_FIELD", message)


class Type(IntEnum):
    """Types of values."""

    STRUCTURE = 1
    INTEGER = 2
    LONG = 3
    BIG = 4
    ENUMERATION = 5
    BOOLEAN = 6
    TEXT = 7
    BYTES = 8
    TIME = 9
    INTERVAL = 10
    PRECISE_TIME = 11


_HEADER = struct.Struct(">II")
_TYPES = {kind.value: kind for kind in Type}
_FIXED = {
    Type.INTEGER: struct.Struct(">i"),
    Type.LONG: struct.Struct(">q"),
    Type.ENUMERATION: struct.Struct(">I"),
    Type.BOOLEAN: struct.Struct(">Q"),
    Type.TIME: struct.Struct(">q"),
    Type.INTERVAL: struct.Struct(">I"),
    Type.PRECISE_TIME: struct.Struct(">q"),
}


@dataclass(frozen=True, slots=True, repr=False)
class Item:
    """A value with its tag. That of a structure is a tuple of items."""

    tag: int
    kind: Type
    value: Any

    def members(self) -> tuple[Item, ...]:
        """All members of a structure. Raises Malformed if this is none."""
        if self.kind is not Type.STRUCTURE:
            raise Malformed(f"{self.tag:#08x} has type {self.kind.name}, not STRUCTURE")
        return tuple(self.value)

    def all(self, tag: int) -> Iterator[Item]:
        """The members of a structure with this tag."""
        return (item for item in self.value if item.tag == tag) if self.kind is Type.STRUCTURE else iter(())

    def get(self, tag: int) -> Item | None:
        """The first member with this tag."""
        return next(self.all(tag), None)

    def read(self, tag: int, kind: Type, default: Any = None) -> Any:
        """The value of the first member with this tag. Raises Malformed if it has another type."""
        item = self.get(tag)
        if item is None:
            return default
        if item.kind is not kind:
            raise Malformed(f"{tag:#08x} has type {item.kind.name}, not {kind.name}")
        return item.value


def structure(tag: int, members: Sequence[Item | None]) -> Item:
    """A structure; members that are None are left out."""
    return Item(tag, Type.STRUCTURE, tuple(member for member in members if member is not None))


def encode(item: Item) -> bytes:
    """The bytes of an item."""
    match item.kind:
        case Type.STRUCTURE:
            content = b"".join(map(encode, item.value))
        case Type.TEXT:
            content = item.value.encode()
        case Type.BYTES | Type.BIG:
            content = item.value
        case _:
            content = _FIXED[item.kind].pack(item.value)
    head = item.tag.to_bytes(3, "big") + bytes((item.kind,)) + len(content).to_bytes(4, "big")
    return head + content + bytes(-len(content) % 8)


def decode(data: bytes) -> Item:
    """Reads one item, which must be all there is. Raises Malformed."""
    found, end = _Reader(data).item(0, len(data), 0)
    if end != len(data):
        raise Malformed("trailing bytes after the message")
    return found


class _Reader:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self._items = 0

    def item(self, at: int, end: int, depth: int) -> tuple[Item, int]:
        """The item at `at`, which must end before `end`, and where the next one begins."""
        self._items += 1
        if depth > MAX_DEPTH or self._items > MAX_ITEMS:
            raise Malformed("the message is nested too deeply, or has too many items")
        if end - at < HEADER_BYTES:
            raise Malformed("truncated TTLV item")
        tag_and_type, size = _HEADER.unpack_from(self._data, at)
        tag = tag_and_type >> 8
        kind = _TYPES.get(tag_and_type & 0xFF)
        if kind is None:
            raise Malformed(f"{tag:#08x} has the unknown type {tag_and_type & 0xFF}")
        begin = at + HEADER_BYTES
        after = begin + size + -size % 8
        if after > end:
            raise Malformed(f"{tag:#08x} extends beyond its enclosing structure")
        return Item(tag, kind, self._value(tag, kind, begin, begin + size, depth)), after

    def _value(self, tag: int, kind: Type, begin: int, end: int, depth: int) -> Any:
        if kind is Type.STRUCTURE:
            members = []
            while begin < end:
                member, begin = self.item(begin, end, depth + 1)
                members.append(member)
            return tuple(members)
        content = self._data[begin:end]
        if kind in (Type.BYTES, Type.BIG):
            return content
        if kind is Type.TEXT:
            try:
                return content.decode()
            except UnicodeDecodeError:
                raise Malformed(f"{tag:#08x} is not UTF-8") from None
        form = _FIXED[kind]
        if len(content) != form.size:
            raise Malformed(f"{tag:#08x} has {len(content)} bytes, not {form.size}")
        value = form.unpack(content)[0]
        return bool(value) if kind is Type.BOOLEAN else value
