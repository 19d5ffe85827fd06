"""Declares and checks the fields of KMIP's structures, by their names in the specification. Pure."""

from collections import Counter
from collections.abc import Mapping
from enum import IntEnum

from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.kmip.names import Reason, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type

_CAPITALS = frozenset(
    {"AES", "ANSI", "CBC", "CRT", "ECB", "GCM", "HMAC", "ID", "IV", "MAC", "NIST", "OAEP", "PGP", "PKCS", "PKCS5"}
    | {"PKCS12", "PSS", "RNG", "RSA", "SHA", "SHA3", "URI"}
)
_CODES = {
    Reason.PERMISSION_DENIED: "ILLEGAL_TRANSITION",
    Reason.WRONG_KEY_LIFECYCLE_STATE: "ILLEGAL_TRANSITION",
    Reason.OBJECT_DESTROYED: "VERSION_DESTROYED",
    Reason.USAGE_LIMIT_EXCEEDED: "QUOTA_EXCEEDED",
}
"""For the audit record of a call that fails in this way."""
EXTENSIONS = range(0x540000, 0x550000)
"""The tags that KMIP leaves to vendors. Nodes define none."""
_INERT = frozenset(
    {Tag.TIME_STAMP, Tag.CLIENT_CORRELATION_VALUE, Tag.SERVER_CORRELATION_VALUE, Tag.UNIQUE_BATCH_ITEM_ID}
    | {Tag.ATTESTATION_CAPABLE_INDICATOR, Tag.BATCH_ORDER_OPTION, Tag.VENDOR_IDENTIFICATION, Tag.VENDOR_EXTENSION}
    | {Tag.KEY_COMPRESSION_TYPE}
)
"""Fields that cannot change a result, wherever they stand."""


class Failure(QkmsError):
    """Fails an operation with a Result Reason that no error code of the core maps to."""

    def __init__(self, reason: Reason, message: str) -> None:
        super().__init__(_CODES.get(reason, "INVALID_FIELD"), message)
        self.reason = reason


def format_name(member: IntEnum) -> str:
    """Spells a tag or the value of an enumeration as the specification does."""
    return " ".join(word if word in _CAPITALS else word.title() for word in member.name.split("_"))


_NAMES: dict[int, str] = {tag: format_name(tag) for tag in Tag}


def format_tag(tag: int) -> str:
    """Returns the name of a tag, or its number if it has none."""
    return _NAMES.get(tag) or f"{tag:#08x}"


def declare(
    name: str, *honoured: Tag, refused: Mapping[Tag, str] | None = None, notes: Mapping[Tag, str] | None = None
) -> Declaration:
    """Declares the fields of a structure."""
    texts = ({_NAMES[tag]: text for tag, text in (each or {}).items()} for each in (refused, notes))
    return Declaration(name, tuple(map(format_tag, honoured)), *texts)


def is_empty(item: Item) -> bool:
    """Whether a field says nothing. Some encoders write unused fields in this way; no enumeration defines 0."""
    return not item.value and item.kind in (Type.STRUCTURE, Type.ENUMERATION, Type.TEXT, Type.BYTES)


def check_fields(declared: Declaration, item: Item) -> None:
    """Raises InvalidField for a refused or undefined field, unless it cannot change the result."""
    members = [one for one in item.members() if not (is_empty(one) or one.tag in _INERT or one.tag in EXTENSIONS)]
    are_set = {format_tag(one.tag) for one in members if one.value}
    for name in declared.check((format_tag(one.tag) for one in members), are_set.__contains__):
        raise InvalidField(name, f"is not a field of {declared.name}")


def refuse_repeats(item: Item) -> None:
    """Raises InvalidField for a field with several values, of which only the first would be read."""
    for tag, count in Counter(one.tag for one in dict.fromkeys(item.members())).items():
        if count > 1 and tag not in EXTENSIONS:
            raise InvalidField(format_tag(tag), "is repeated with another value; send it once")
