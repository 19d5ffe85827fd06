"""Verifies that audit records continue a backup's chain of mutations, and decodes them."""

from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Annotated, Any

import msgspec

from qkms.audit import AuditBroken, Head, follow, head_of, number_of
from qkms_qkd.unreadable import UNREADABLE

MAX_TIME_MS = 2**45
Number = Annotated[int, msgspec.Meta(ge=0, le=MAX_TIME_MS)]
"""A time, a duration or a version number that is safe to add up and to print."""


class Mutation(msgspec.Struct, frozen=True):
    """One audit record. `detail` is None before cluster version 8, and if it was too large."""

    n: int
    time_ms: Number
    principal: str
    method: str
    resource: str
    detail: dict[str, Any] | None = None

    @property
    def resource_id(self) -> str:
        """The id in `collection/id`; of the key, for a version."""
        return self.resource.partition("/")[2].partition("/versions/")[0]

    @property
    def version(self) -> int:
        """The number in `keys/id/versions/number`; 0 if there is none."""
        digits = self.resource.partition("/versions/")[2]
        return int(digits) if digits.isascii() and digits.isdigit() and len(digits) <= 10 else 0

    def read_detail[T](self, kind: type[T]) -> T | None:
        """Returns the detail, if there is one. Raises AuditBroken if no node can have written it."""
        try:
            return None if self.detail is None else msgspec.convert(self.detail, kind)
        except msgspec.ValidationError as error:
            raise AuditBroken(self.n, f"has an invalid detail: {error}") from None


_decoder = msgspec.json.Decoder(Mutation)


def decode_record(line: bytes) -> Mutation:
    """Raises AuditBroken."""
    try:
        return _decoder.decode(line)
    except UNREADABLE:
        raise AuditBroken(number_of(line), "is not a record of a mutation") from None


class Tail:
    """Verifies the audit records that follow `start`, the head of a backup's chain.

    It keeps the records for whose method `is_kept` returns True, and only the times of the others.
    """

    def __init__(self, start: Head, is_kept: Callable[[str], bool]) -> None:
        self.start = self.head = start
        self.end_ms = 0
        """The time of the last record."""
        self.kept: list[Mutation] = []
        self.dropped: defaultdict[str, array[int]] = defaultdict(lambda: array("q"))
        """By method, the times of the other records."""
        self._is_kept = is_kept

    def extend(self, lines: Iterable[bytes]) -> None:
        """Adds the next records; skips those that it has. Raises AuditBroken."""
        for line in lines:
            number = number_of(line)
            if 0 < number < self.head.length:
                continue
            if number == self.head.length:
                if head_of(line) != self.head:
                    raise AuditBroken(number, "is not the backup's: this is the log of another cluster or history")
                continue
            head = follow(self.head, line)
            record = decode_record(line)
            self.head = head
            self.end_ms = record.time_ms
            if self._is_kept(record.method):
                self.kept.append(record)
            else:
                self.dropped[record.method].append(record.time_ms)
