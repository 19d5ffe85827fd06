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


def check_fields(declared: Declaration, item: Item) -> None:
    """Raises InvalidField for a refused field, unless it is a false Boolean, and for an undefined one."""
    members = item.members()
    unset = {format_tag(one.tag) for one in members if one.kind is Type.BOOLEAN and not one.value}
    for name in declared.check((format_tag(one.tag) for one in members), lambda name: name not in unset):
        raise InvalidField(name, f"is not a field of {declared.name}")


def refuse_repeats(item: Item) -> None:
    """Raises InvalidField for a field with several values, of which only the first would be read."""
    for tag, count in Counter(one.tag for one in dict.fromkeys(item.members())).items():
        if count > 1:
            raise InvalidField(format_tag(tag), "is repeated with another value; send it once")
