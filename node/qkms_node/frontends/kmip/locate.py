"""Locate."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip import attributes
from qkms_node.frontends.kmip.names import ATTRIBUTE_TYPES, NAME_TYPES, RAW, Operation, State, Tag
from qkms_node.frontends.kmip.objects import ManagedObject
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.ttlv import Item, Type

ONLINE, DESTROYED = 1, 4
"""Bits of the Storage Status Mask. Nothing is ever archived."""
DEFAULT_MEMBER = 2
UNDEFINED_DATE = 2**63 - 1

_OPTIONS = (Tag.MAXIMUM_ITEMS, Tag.OFFSET_ITEMS, Tag.STORAGE_STATUS_MASK, Tag.OBJECT_GROUP_MEMBER)
_CONTAINERS = (Tag.ATTRIBUTE, Tag.ATTRIBUTES, Tag.TEMPLATE_ATTRIBUTE)
_OF_VERSION = (Tag.STATE, Tag.COMPROMISE_DATE, Tag.LAST_CHANGE_DATE)
_IMPLIED = (
    Item(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, RAW),
    Item(Tag.SENSITIVE, Type.BOOLEAN, False),
    Item(Tag.EXTRACTABLE, Type.BOOLEAN, True),
)
"""True of every object, but not reported, because clients of early versions do not know these attributes."""


@dataclass(frozen=True)
class Search:
    """`criteria`: the values that an object must have, by attribute. `page`: the matches to return."""

    criteria: Mapping[attributes.Id, Sequence[Item]]
    storage: int
    newest_only: bool
    page: slice

    @property
    def name(self) -> str:
        """The name that is sought; empty if any will do."""
        return next((item.read(Tag.NAME_VALUE, Type.TEXT) for item in self.criteria.get(Tag.NAME, ())), "")

    def select(self, objects: Iterable[ManagedObject]) -> list[str]:
        """Returns the identifiers of all matches, the newest first, in the same order at every node."""
        stored = (one for one in objects if self.storage & (DESTROYED if one.state >= State.DESTROYED else ONLINE))
        found = sorted(((one.initial_ms, one.uid) for one in stored if self._matches(one)), reverse=True)
        return [uid for _, uid in found[: 1 if self.newest_only else None]]

    def may_match(self, one: ManagedObject) -> bool:
        """Whether an object matches in all that is known before its key version is read."""
        return self._matches(one, skip=_OF_VERSION)

    def _matches(self, one: ManagedObject, skip: Sequence[attributes.Id] = ()) -> bool:
        actual = attributes.group([*attributes.describe(one), *_IMPLIED])
        if not one.given.complete and (self.name or Tag.UNIQUE_IDENTIFIER in self.criteria):
            # What was not stored must not hide an object from the client that names it.
            actual = {
                key: list(items) for key, items in self.criteria.items() if attributes.is_metadata(key)
            } | actual
            if one.given.name:
                actual[Tag.NAME] = [attributes.build_name(one.given.name, kind) for kind in NAME_TYPES]
        return all(
            _satisfies(actual.get(key, []), sought) for key, sought in self.criteria.items() if key not in skip
        )


@serve(Operation.LOCATE, *_OPTIONS, *_CONTAINERS, *map(Tag, ATTRIBUTE_TYPES))
async def locate(request: Request) -> Payload:
    """Finds the objects that match every attribute of the request."""
    search = parse_search(request.payload)
    uids = search.select(await request.objects.list_candidates(request.caller, search.name, search.may_match))
    total = Item(Tag.LOCATED_ITEMS, Type.INTEGER, len(uids)) if request.version >= (1, 3) else None
    return [total, *map(build_uid, uids[search.page])]


OPERATIONS = (locate,)


def parse_search(payload: Item) -> Search:
    """Reads every field of a Locate request. Raises InvalidField, Malformed."""
    # Some clients send an attribute, such as the Unique Identifier, as a field of the payload.
    loose = [item for item in payload.members() if item.tag not in (*_OPTIONS, *_CONTAINERS)]
    for item in loose:
        if item.tag not in ATTRIBUTE_TYPES:
            raise InvalidField(f"{item.tag:#08x}", "is not a field of Locate")
    criteria = attributes.group([*attributes.parse(payload), *map(attributes.validate, loose)])
    if any(items[0].kind is Type.TIME and len(items) > 2 for items in criteria.values()):
        raise InvalidField("date", "is given more than twice; give one time, or the two ends of a range")
    member = payload.read(Tag.OBJECT_GROUP_MEMBER, Type.ENUMERATION)
    if member not in (None, DEFAULT_MEMBER) or Tag.FRESH in criteria or Tag.DIGEST in criteria:
        raise InvalidField("attributes", "Fresh and Digest cannot be searched; use a name", code="NOT_SUPPORTED")
    if member and Tag.OBJECT_GROUP not in criteria:
        raise InvalidField("object group member", "needs an Object Group")
    offset, limit = payload.read(Tag.OFFSET_ITEMS, Type.INTEGER, 0), payload.read(Tag.MAXIMUM_ITEMS, Type.INTEGER)
    if min(offset, limit or 0) < 0:
        raise InvalidField("offset items, maximum items", "must not be negative")
    storage = payload.read(Tag.STORAGE_STATUS_MASK, Type.INTEGER) or ONLINE
    return Search(criteria, storage, bool(member), slice(offset, None if limit is None else offset + limit))


def _satisfies(actual: Sequence[Item], sought: Sequence[Item]) -> bool:
    if ATTRIBUTE_TYPES.get(sought[0].tag) is Type.TIME:
        ends = [item.value for item in sought]
        return bool(min(ends) <= (actual[0].value if actual else UNDEFINED_DATE) <= max(ends))
    return all(any(_covers(value, item) for value in actual) for item in sought)


def _covers(actual: Item, sought: Item) -> bool:
    """Compares values. A request may leave out bits of a usage mask and fields of a structure."""
    if sought.tag == Tag.CRYPTOGRAPHIC_USAGE_MASK:
        return bool(actual.value & sought.value == sought.value)
    if actual.kind is sought.kind is Type.STRUCTURE:
        return set(sought.value) <= set(actual.value)
    return actual == sought
