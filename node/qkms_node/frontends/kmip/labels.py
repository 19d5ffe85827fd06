"""Stores the attributes that clients set in the labels of a key. Pure."""

import base64
from collections.abc import Mapping
from dataclasses import dataclass

from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.names import ENCRYPT_AND_DECRYPT, TEXT_NAME, Tag
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, decode, encode, structure
from qkms_node.kmip_labels import ACTIVATED, MAX_NAME, NAME, join_text, read_name, select_name, split_text

NAME_TYPE, MASK = "kmip-name-type", "kmip-usage"
METADATA, COMPLETE = "kmip-metadata", "kmip-complete"
GROUP, CUSTOM = "kmip-group", "kmip-x-"
"""Labels with which an operator gives an object an Object Group or a custom attribute."""
MAX_METADATA_BYTES = 2_048


@dataclass(frozen=True)
class ClientAttributes:
    """The attributes that a client sets; omitted ones are empty or 0.

    `metadata`: attributes that have no effect on the key, in the form of KMIP 2.
    `complete`: false if the object comes from release 0.1.0, which stored no metadata.
    """

    name: str = ""
    name_type: int = TEXT_NAME
    usage: int = 0
    activated_s: int = 0
    metadata: tuple[Item, ...] = ()
    complete: bool = True


def encode_labels(given: ClientAttributes) -> dict[str, str]:
    """Returns the labels of a new object. Raises InvalidField if the attributes do not fit."""
    if len(given.name) > MAX_NAME:
        raise InvalidField("name", f"has {len(given.name)} characters, the limit is {MAX_NAME}")
    metadata = encode(structure(Tag.ATTRIBUTES, given.metadata)) if given.metadata else b""
    if len(metadata) > MAX_METADATA_BYTES:
        raise InvalidField("attributes", f"take {len(metadata)} bytes, the limit is {MAX_METADATA_BYTES}")
    numbers = {
        MASK: given.usage or ENCRYPT_AND_DECRYPT,
        ACTIVATED: given.activated_s,
        NAME_TYPE: given.name_type if given.name_type != TEXT_NAME else 0,
        COMPLETE: int(given.complete),
    }
    return (
        select_name(given.name)
        | split_text(METADATA, base64.b64encode(metadata).decode())
        | {label: str(number) for label, number in numbers.items() if number}
    )


def decode_labels(labels: Mapping[str, str]) -> ClientAttributes:
    """Reads the labels of an object. Raises Malformed if somebody has damaged them."""
    try:
        stored = base64.b64decode(join_text(METADATA, labels), validate=True)
    except ValueError:
        raise Malformed(f"the labels {METADATA}-* are not base64") from None
    metadata = list(decode(stored).members()) if stored else []
    for label, text in sorted(labels.items()):
        if label == GROUP:
            metadata.append(Item(Tag.OBJECT_GROUP, Type.TEXT, text))
        elif label.startswith(CUSTOM):
            metadata.append(
                build_custom("x", label.removeprefix(CUSTOM), Item(Tag.ATTRIBUTE_VALUE, Type.TEXT, text))
            )
    return ClientAttributes(
        read_name(labels),
        read_number(labels, NAME_TYPE) or TEXT_NAME,
        read_number(labels, MASK) or ENCRYPT_AND_DECRYPT,
        read_number(labels, ACTIVATED),
        tuple(metadata),
        COMPLETE in labels,
    )


def build_custom(vendor: str, name: str, value: Item | None) -> Item:
    """Builds a custom attribute in the form of KMIP 2, where `x-disk` is the attribute `disk` of vendor `x`."""
    return structure(
        Tag.ATTRIBUTE,
        [Item(Tag.VENDOR_IDENTIFICATION, Type.TEXT, vendor), Item(Tag.ATTRIBUTE_NAME, Type.TEXT, name), value],
    )


def read_number(labels: Mapping[str, str], label: str) -> int:
    """Returns the number in a label, or 0. Raises Malformed."""
    try:
        return int(labels.get(label, "0"))
    except ValueError:
        raise Malformed(f"the label {label} is not a number") from None


def remove_name(labels: Mapping[str, str]) -> dict[str, str]:
    """Returns the labels without the name and its type."""
    return {label: value for label, value in labels.items() if not label.startswith(f"{NAME}-")}
