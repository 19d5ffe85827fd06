"""Locate."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from qkms_node.api.convert.kmip_objects import Candidates, ManagedObject, compute_state, list_terms
from qkms_node.api.handlers.kmip_objects import Search
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip import attributes
from qkms_node.frontends.kmip.attribute_table import DEFINITIONS
from qkms_node.frontends.kmip.attributes import Id, is_custom, is_metadata
from qkms_node.frontends.kmip.description import list_instances
from qkms_node.frontends.kmip.fields import is_empty
from qkms_node.frontends.kmip.names import NAME_TYPES, Operation, State, Tag
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.ttlv import Item, Type, encode

ONLINE, DESTROYED = 1, 4
"""Bits of the Storage Status Mask. Nothing is ever archived."""
FRESH_MEMBER = 1
DEFAULT_MEMBER = 2
UNDEFINED_DATE = 2**63 - 1

_OPTIONS = (Tag.MAXIMUM_ITEMS, Tag.OFFSET_ITEMS, Tag.STORAGE_STATUS_MASK, Tag.OBJECT_GROUP_MEMBER)
_CONTAINERS = (Tag.ATTRIBUTE, Tag.ATTRIBUTES, Tag.TEMPLATE_ATTRIBUTE)
_LOOSE = tuple(Tag(tag) for tag in DEFINITIONS if tag != Tag.CUSTOM_ATTRIBUTE)
"""Attributes that some clients send as fields of the payload."""
_UNINDEXED = (Tag.LINK, Tag.ORIGINAL_CREATION_DATE)
"""Metadata that the index cannot narrow a search by, because the server derives some of its instances."""


@dataclass(frozen=True)
class Criteria:
    """The conditions of a Locate request. `sought` has the values that an object must have, by attribute."""

    sought: Mapping[Id, Sequence[Item]]
    storage: int
    now_s: float

    def narrow(self) -> Candidates:
        """Returns the identifier, name and terms with which the index can narrow down the search."""
        uids = self.sought.get(Tag.UNIQUE_IDENTIFIER)
        names = self.sought.get(Tag.NAME)
        indexed = (items for key, items in self.sought.items() if is_metadata(key) and key not in _UNINDEXED)
        return Candidates(
            uids[0].value if uids else None,
            names[0].read(Tag.NAME_VALUE, Type.TEXT) if names else None,
            [term for items in indexed for item in items for term in list_terms(encode(item))],
        )

    def match(self, one: ManagedObject) -> bool:
        """Whether an object has every value."""
        if not self.storage & (DESTROYED if compute_state(one, self.now_s) >= State.DESTROYED else ONLINE):
            return False
        return all(_satisfies(self._list_actual(one, key), items) for key, items in self.sought.items())

    def _list_actual(self, one: ManagedObject, key: Id) -> Sequence[Item]:
        actual = list_instances(one, key, self.now_s)
        if one.record.complete or not (Tag.NAME in self.sought or Tag.UNIQUE_IDENTIFIER in self.sought):
            return actual
        # What was not stored must not hide an object from the client that names it.
        if key == Tag.NAME:
            return [attributes.build_name(name.value, kind) for name in one.record.names for kind in NAME_TYPES]
        return self.sought[key] if not actual and is_metadata(key) else actual


@serve(Operation.LOCATE, *_OPTIONS, *_CONTAINERS, *_LOOSE)
async def locate(request: Request) -> Payload:
    """Finds the objects that match every attribute of the request."""
    payload = request.payload
    objects = request.objects
    offset = payload.read(Tag.OFFSET_ITEMS, Type.INTEGER, 0)
    limit = payload.read(Tag.MAXIMUM_ITEMS, Type.INTEGER)
    if min(offset, limit or 0) < 0:
        raise InvalidField("Offset Items, Maximum Items", "must not be negative")
    member = payload.read(Tag.OBJECT_GROUP_MEMBER, Type.ENUMERATION) or None
    criteria = _parse_criteria(payload, member)
    end = None if limit is None else offset + limit
    counts = request.version >= (1, 3)
    search = Search(criteria.narrow(), criteria.match, 1 if member == DEFAULT_MEMBER else None if counts else end)
    uids = await objects.call(request.caller, objects.api.objects.locate, search)
    total = Item(Tag.LOCATED_ITEMS, Type.INTEGER, len(uids)) if counts else None
    return [total, *map(build_uid, uids[offset:end])]


def _parse_criteria(payload: Item, member: int | None) -> Criteria:
    fields = (item for item in payload.members() if item.kind is Type.TEXT or not is_empty(item))
    loose = [attributes.validate(item) for item in fields if item.tag in _LOOSE or is_custom(item.tag)]
    fresh = [Item(Tag.FRESH, Type.BOOLEAN, True)] if member == FRESH_MEMBER else []
    attributes.check_count(given := [*attributes.parse(payload), *loose])
    given = [item for item in given if item.value or item.kind is not Type.ENUMERATION]  # 0 is no value
    sought = attributes.group(dict.fromkeys([*given, *fresh]))
    if any(items[0].kind is Type.TIME and len(items) > 2 for items in sought.values()):
        raise InvalidField("date", "is given more than twice; give one time, or the two ends of a range")
    if Tag.DIGEST in sought:
        raise InvalidField("Digest", "is not stored, so it cannot be searched; use a name", code="NOT_SUPPORTED")
    if member is not None and (member not in (FRESH_MEMBER, DEFAULT_MEMBER) or Tag.OBJECT_GROUP not in sought):
        raise InvalidField("Object Group Member", "must be Fresh or Default, and needs an Object Group")
    return Criteria(sought, payload.read(Tag.STORAGE_STATUS_MASK, Type.INTEGER) or ONLINE, time.time())


def _satisfies(actual: Sequence[Item], sought: Sequence[Item]) -> bool:
    if sought[0].tag in DEFINITIONS and sought[0].kind is Type.TIME:
        ends = [item.value for item in sought]
        return bool(min(ends) <= (actual[0].value if actual else UNDEFINED_DATE) <= max(ends))
    return all(any(_covers(value, item) for value in actual) for item in sought)


def _covers(actual: Item, sought: Item) -> bool:
    """Compares values. A request may leave out bits of a usage mask and fields of a structure."""
    if sought.tag == Tag.CRYPTOGRAPHIC_USAGE_MASK:
        return bool(actual.value & sought.value == sought.value)
    if sought.tag == Tag.USAGE_LIMITS:  # the total and the count are minimums
        amounts = (Tag.USAGE_LIMITS_TOTAL, Tag.USAGE_LIMITS_COUNT)
        enough = all(actual.read(tag, Type.LONG) >= sought.read(tag, Type.LONG, 0) for tag in amounts)
        return enough and sought.get(Tag.USAGE_LIMITS_UNIT) in (None, actual.get(Tag.USAGE_LIMITS_UNIT))
    if actual.kind is sought.kind is Type.STRUCTURE:
        return set(sought.value) <= set(actual.value)
    return actual == sought


OPERATIONS = (locate,)
