"""Makes protocol messages from ledger records by one naming rule.

A message field takes the record's attribute of the same name, and `create_time` takes `create_ms`. Exceptions are
named where a message is declared. A field without a source raises TypeError at import, so none is forgotten.
"""

from collections.abc import Callable, Collection
from typing import Any

import msgspec
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

Reader = Callable[[Any], object]


def timestamp(time_ms: int) -> Timestamp | None:
    """A timestamp, absent for 0."""
    if not time_ms:
        return None
    stamp = Timestamp()
    stamp.FromMilliseconds(time_ms)
    return stamp


class MessageOf[M: Message]:
    """Converts records of one type to protocol messages of one type.

    Args:
        given: The message fields whose values are passed with each call.
        exceptions: For each field that does not follow the naming rule, a function that reads it from the record.
    """

    def __init__(
        self, message: type[M], record: type[msgspec.Struct], given: Collection[str] = (), **exceptions: Reader
    ) -> None:
        self._message = message
        self._readers: list[tuple[str, Reader]] = list(exceptions.items())
        known = record.__struct_fields__
        for field in message.DESCRIPTOR.fields:
            if field.name not in given and field.name not in exceptions:
                self._readers.append((field.name, _reader(field, known)))

    def __call__(self, record: object, **given: object) -> M:
        return self._message(**{name: read(record) for name, read in self._readers}, **given)


def _reader(field: Any, known: Collection[str]) -> Reader:
    name = field.name
    if name in known:
        if field.type == FieldDescriptor.TYPE_ENUM and not field.is_repeated:
            return lambda record: int(getattr(record, name))
        return lambda record: getattr(record, name)
    source = f"{name.removesuffix('_time')}_ms"
    if name.endswith("_time") and source in known:
        return lambda record: timestamp(getattr(record, source))
    raise TypeError(f"{field.full_name} has no source: add the attribute to the record, or name an exception")
