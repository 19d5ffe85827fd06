"""Converts between the SDK's records and protocol messages by one rule: fields have the same name in both.

Types decide how a value is converted: times, durations, enumerations, tuples, maps, nested records. The caller
gives what differs.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from datetime import UTC, datetime, timedelta
from enum import IntEnum
from functools import cache, partial
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from qkms_client.consistency import duration
from qkms_client.errors import AnswerNotUnderstood
from qkms_client.types.omitted import OMITTED

Reader = Callable[[Any], Any]


def record[T](kind: type[T], message: Message, **given: object) -> T:
    """Creates a `kind`, a dataclass, from the fields of a message. `given`: values of fields that differ."""
    readers = _readers(kind, type(message))  # type: ignore[arg-type]
    return kind(**{name: read(message) for name, read in readers if name not in given}, **given)


def fill(message: Message, values: Mapping[str, object]) -> list[str]:
    """Sets the fields of a request that are not None, and returns their names."""
    given = {name: value for name, value in values.items() if value is not None}
    for name, value in given.items():
        match value:
            case timedelta():
                getattr(message, name).CopyFrom(duration(value))
            case Mapping():
                getattr(message, name).update(value)
            case str() | bytes() | int() | float():
                setattr(message, name, value)
            case Iterable():
                getattr(message, name).extend(value)
    return list(given)


def time(message: Timestamp) -> datetime | None:
    """Converts a timestamp; an absent one becomes None. Raises AnswerNotUnderstood."""
    if not message.seconds and not message.nanos:
        return None
    try:
        return datetime.fromtimestamp(message.seconds, UTC) + timedelta(microseconds=message.nanos // 1000)
    except ValueError, OverflowError, OSError:
        raise AnswerNotUnderstood(f"the response has a timestamp out of range: {message.seconds} s") from None


def length(message: Duration) -> timedelta:
    """Converts a duration. Raises AnswerNotUnderstood."""
    try:
        return message.ToTimedelta()
    except ValueError, OverflowError:
        raise AnswerNotUnderstood(f"the response has a duration out of range: {message.seconds} s") from None


@cache
def _readers(kind: type, message: type[Message]) -> list[tuple[str, Reader]]:
    """Returns the conversion of each field that both have."""
    hints = get_type_hints(kind)
    known: Mapping[str, Any] = message.DESCRIPTOR.fields_by_name
    return [
        (f.name, _reader(f.name, hints[f.name], known[f.name], f.default)) for f in fields(kind) if f.name in known
    ]


def _reader(name: str, hint: Any, field: Any, default: object) -> Reader:
    if default is OMITTED:
        return lambda message: getattr(message, name) or OMITTED
    kinds = get_args(hint) if get_origin(hint) in (Union, UnionType) else (hint,)
    kind = next(k for k in kinds if k is not NoneType)
    if get_origin(kind) is tuple:
        convert = _converter(get_args(kind)[0])
        return lambda message: tuple(map(convert, getattr(message, name)))
    if get_origin(kind) is dict:
        return lambda message: dict(getattr(message, name))
    convert = _converter(kind)
    if NoneType in kinds and field.has_presence and kind is not datetime:
        return lambda message: convert(getattr(message, name)) if message.HasField(name) else None
    return lambda message: convert(getattr(message, name))


def _converter(kind: Any) -> Reader:
    if kind is datetime:
        return time
    if kind is timedelta:
        return length
    if isinstance(kind, type) and is_dataclass(kind):
        return partial(record, kind)
    return kind if issubclass(kind, IntEnum) else lambda value: value
