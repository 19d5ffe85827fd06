"""Operations that read and change attributes."""

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from qkms_node.api.convert.kmip_objects import KmipRecord, ManagedObject, Shape, compute_own_state
from qkms_node.api.handlers.kmip_objects import Lookup
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip import attributes
from qkms_node.frontends.kmip.attribute_table import DEFINITIONS, Setter
from qkms_node.frontends.kmip.attributes import Id, format_id
from qkms_node.frontends.kmip.description import describe, list_instances
from qkms_node.frontends.kmip.fields import Failure
from qkms_node.frontends.kmip.key_formats import digest_input
from qkms_node.frontends.kmip.names import SHA_256, Operation, Reason, State, Tag, Version
from qkms_node.frontends.kmip.objects import require_undestroyed
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.templates import DATES, define, set_instances
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, structure

INCREMENT = 1
DECREMENT = 2
NEGATE = 3
_RANGES = {
    Type.INTEGER: range(-(2**31), 2**31),
    Type.INTERVAL: range(2**32),
    **dict.fromkeys((Type.LONG, Type.TIME, Type.PRECISE_TIME), range(-(2**63), 2**63)),
}
_UNDECODABLE = (
    *(Tag.RANDOM_NUMBER_GENERATOR, Tag.REVOCATION_REASON, Tag.USAGE_LIMITS, Tag.LINK),
    *(Tag.ALTERNATIVE_NAME, Tag.COMMENT, Tag.DESCRIPTION, Tag.KEY_VALUE_LOCATION, Tag.KEY_VALUE_PRESENT),
)
_UNDECODABLE_IN_2 = (
    *(Tag.ALWAYS_SENSITIVE, Tag.EXTRACTABLE, Tag.NEVER_EXTRACTABLE),
    *(Tag.KEY_FORMAT_TYPE, Tag.NIST_KEY_TYPE, Tag.ORIGINAL_CREATION_DATE),
)
"""PyKMIP fails on a response with any of these."""
_POSITIONS = {Tag.ATTRIBUTE: "counts instances by position, so deleting one renumbers those after it"}


@serve(
    Operation.GET_ATTRIBUTES,
    Tag.UNIQUE_IDENTIFIER,
    Tag.ATTRIBUTE_NAME,
    Tag.ATTRIBUTE_REFERENCE,
    notes={Tag.ATTRIBUTE_NAME: "is needed for the attributes that PyKMIP cannot read; Get Attribute List has all"},
)
async def get_attributes(request: Request) -> Payload:
    """Returns the attributes that the request names, or all."""
    asked = attributes.parse_references(request.payload)
    version = request.version
    one = await request.objects.read(request.caller, request.uid)
    found = await _describe(request, one, with_digest=not asked or Tag.DIGEST in asked)
    keys = [key for each in asked for key in found if _is_named(key, each)]
    if not asked:
        withheld = _list_withheld(one, version)
        keys = [key for key in found if key not in withheld]
    return [build_uid(one.uid), *attributes.build_fields({key: found[key] for key in keys}, version)]


@serve(Operation.GET_ATTRIBUTE_LIST, Tag.UNIQUE_IDENTIFIER)
async def get_attribute_list(request: Request) -> Payload:
    """Names the attributes of an object."""
    one = await request.objects.read(request.caller, request.uid)
    found = await _describe(request, one, with_digest=True)
    return [build_uid(one.uid), *(attributes.build_reference(key, request.version) for key in found)]


@serve(Operation.ADD_ATTRIBUTE, Tag.UNIQUE_IDENTIFIER, Tag.ATTRIBUTE, Tag.NEW_ATTRIBUTE)
async def add_attribute(request: Request) -> Payload:
    """Adds an instance of an attribute."""
    new = _read_new(request)
    key = attributes.identify(new)

    def add(items: list[Item]) -> int:
        if items and not define(key).many and key not in (Tag.SENSITIVE, Tag.EXTRACTABLE):
            raise Failure(Reason.ATTRIBUTE_SINGLE_VALUED, f"{format_id(key)} has a value already; modify that")
        items[:] = [*items, new] if define(key).many else [new]
        return len(items) - 1

    return await _edit(request, key, add)


@serve(
    Operation.MODIFY_ATTRIBUTE,
    *(Tag.UNIQUE_IDENTIFIER, Tag.ATTRIBUTE, Tag.CURRENT_ATTRIBUTE, Tag.NEW_ATTRIBUTE),
    notes=_POSITIONS,
)
async def modify_attribute(request: Request) -> Payload:
    """Replaces an instance of an attribute."""
    new = _read_new(request)
    current = _read_wrapped(request, Tag.CURRENT_ATTRIBUTE)
    key = attributes.identify(new)
    given = request.payload.get(Tag.ATTRIBUTE)

    def modify(items: list[Item]) -> int:
        if given is not None and not items:
            raise InvalidField(format_id(key), "has no value to modify; add the attribute")
        at = _find_instance(key, items, given.read(Tag.ATTRIBUTE_INDEX, Type.INTEGER, 0) if given else current)
        items[at] = new
        return at

    return await _edit(request, key, modify)


@serve(Operation.SET_ATTRIBUTE, Tag.UNIQUE_IDENTIFIER, Tag.NEW_ATTRIBUTE)
async def set_attribute(request: Request) -> Payload:
    """Adds an attribute, or replaces its only instance."""
    new = _read_new(request)
    key = attributes.identify(new)

    def put(items: list[Item]) -> int:
        if items:
            _find_instance(key, items, None)
        items[:] = [new]
        return 0

    return await _edit(request, key, put)


@serve(
    Operation.DELETE_ATTRIBUTE,
    *(Tag.UNIQUE_IDENTIFIER, Tag.ATTRIBUTE_NAME, Tag.ATTRIBUTE_INDEX),
    *(Tag.CURRENT_ATTRIBUTE, Tag.ATTRIBUTE_REFERENCE),
)
async def delete_attribute(request: Request) -> Payload:
    """Deletes an instance of an attribute; all of them for an Attribute Reference."""
    payload = request.payload
    current = _read_wrapped(request, Tag.CURRENT_ATTRIBUTE)
    key = attributes.identify(current) if current else _read_reference(payload)

    def delete(items: list[Item]) -> int:
        at = _find_instance(key, items, current or payload.read(Tag.ATTRIBUTE_INDEX, Type.INTEGER, 0))
        del items[slice(None) if payload.get(Tag.ATTRIBUTE_REFERENCE) and not current else slice(at, at + 1)]
        return at

    return await _edit(request, key, delete, deletes=True)


@serve(
    Operation.ADJUST_ATTRIBUTE,
    *(Tag.UNIQUE_IDENTIFIER, Tag.ATTRIBUTE_REFERENCE, Tag.ADJUSTMENT_TYPE, Tag.ADJUSTMENT_VALUE),
)
async def adjust_attribute(request: Request) -> Payload:
    """Adds to, subtracts from or negates the only instance of an attribute. A custom one begins at 0."""
    key = _read_reference(request.payload)
    amount = request.payload.get(Tag.ADJUSTMENT_VALUE)
    how = request.payload.read(Tag.ADJUSTMENT_TYPE, Type.ENUMERATION)

    def adjust(items: list[Item]) -> int:
        if isinstance(key, tuple) and not items:
            kind = amount.kind if amount and amount.kind in _RANGES else Type.INTEGER
            items.append(attributes.build_custom(*key, Item(Tag.ATTRIBUTE_VALUE, kind, 0)))
        old = items[_find_instance(key, items, None)]
        value = _adjust(old.get(Tag.ATTRIBUTE_VALUE) or old, how, amount)
        items[0] = attributes.build_custom(*key, value) if isinstance(key, tuple) else value
        return 0

    return await _edit(request, key, adjust)


async def _describe(request: Request, one: ManagedObject, *, with_digest: bool) -> dict[Id, list[Item]]:
    found = describe(one, time.time())
    if with_digest:
        formats: list[int] = []
        lookup = Lookup(f"keys/{one.uid}", encode=partial(_encode_for_digest, one.record.shape, formats))
        if value := await request.objects.call(request.caller, request.objects.api.objects.digest, lookup):
            members = [
                Item(Tag.HASHING_ALGORITHM, Type.ENUMERATION, SHA_256),
                Item(Tag.DIGEST_VALUE, Type.BYTES, value),
                Item(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, formats[0]),
            ]
            found[Tag.DIGEST] = [structure(Tag.DIGEST, members)]
    return {key: items for key, items in found.items() if attributes.is_defined(key, request.version)}


def _encode_for_digest(shape: Shape, formats: list[int], exported: bytes) -> bytes:
    """Returns the bytes to hash, and adds their Key Format Type to `formats`."""
    key_format, encoded = digest_input(shape, exported)
    formats.append(key_format)
    return encoded


def _is_named(key: Id, reference: Id) -> bool:
    """A reference with only a vendor names all attributes of that vendor."""
    return key == reference or (isinstance(key, tuple) and reference == (key[0], ""))


def _list_withheld(one: ManagedObject, version: Version) -> set[Id]:
    """Returns the attributes to omit from a request for all attributes, because PyKMIP cannot decode them.

    Nothing is omitted if a client has stored one of them on the object.
    """
    undecodable = {*_UNDECODABLE, *(_UNDECODABLE_IN_2 if version >= (2, 0) else ())}
    has_stored_one = any(attributes.list_stored(one.record, key) for key in undecodable)
    return set() if has_stored_one else set(undecodable)


async def _edit(request: Request, key: Id, edit: Callable[[list[Item]], int], *, deletes: bool = False) -> Payload:
    """Changes the instances of an attribute in one step. `edit` returns the position that it has changed."""
    if key in DEFINITIONS and DEFINITIONS[key].setter in (Setter.SERVER, Setter.CREATOR):
        raise Failure(Reason.ATTRIBUTE_READ_ONLY, f"{format_id(key)} cannot be changed")
    is_metadata = define(key).setter is Setter.METADATA
    echo: list[Item] = []

    def change(one: ManagedObject) -> KmipRecord:
        require_undestroyed(one)
        old = attributes.list_stored(one.record, key) if is_metadata else list_instances(one, key, time.time())
        at = edit(new := list(old))
        if not is_metadata and key != Tag.NAME:
            _require_changeable(one, key, old, new)
        echo[:] = [attributes.build_attribute((old if deletes else new)[at], at)]
        return set_instances(one.record, key, new)

    await request.objects.change(request.caller, request.uid, change)
    return [build_uid(request.uid), *(echo if request.version < (2, 0) else ())]


def _require_changeable(one: ManagedObject, key: Id, old: list[Item], new: list[Item]) -> None:
    """Raises Failure if the change would lift a restriction, or move a date that has already taken effect."""
    now_s = time.time()
    state = compute_own_state(one, time.time())
    if not new:
        problem = "cannot be deleted"
    elif key not in DATES:
        problem = "" if new == old or new[0].value == (key == Tag.SENSITIVE) else "can only become stricter"
    elif state > (State.PRE_ACTIVE if key == Tag.ACTIVATION_DATE else State.ACTIVE):
        problem = f"cannot be changed once the object is {state.name.title()}"
    else:
        problem = "has passed, so it cannot be changed" if old and old[0].value <= now_s else ""
    if problem:
        raise Failure(Reason.ATTRIBUTE_READ_ONLY, f"{format_id(key)} {problem}")


def _find_instance(key: Id, items: list[Item], sought: Item | int | None) -> int:
    """Returns the position of the instance with this value or index; of the only one for None."""
    if not items:
        raise Failure(Reason.ATTRIBUTE_NOT_FOUND, f"no client has set {format_id(key)}")
    if sought is None and len(items) > 1:
        raise Failure(Reason.MULTI_VALUED_ATTRIBUTE, f"{format_id(key)} has several values; name the current one")
    if sought in items:
        return items.index(sought)
    if isinstance(sought, Item) or not 0 <= (sought or 0) < len(items):
        raise Failure(Reason.ATTRIBUTE_INSTANCE_NOT_FOUND, f"{format_id(key)} has no such instance")
    return sought or 0


def _adjust(value: Item, how: int | None, amount: Item | None) -> Item:
    if how == NEGATE and amount is None and value.kind is Type.BOOLEAN:
        return replace(value, value=not value.value)
    is_valid = how in (INCREMENT, DECREMENT) or (how == NEGATE and amount is None)
    if not is_valid or any(each.kind not in _RANGES for each in (value, amount or value)):
        raise InvalidField("Adjustment Type", "must increment or decrement a number, or negate one or a Boolean")
    step = amount.value if amount else 1
    result = -value.value if how == NEGATE else value.value + (step if how == INCREMENT else -step)
    if int(result) not in _RANGES[value.kind]:
        raise Failure(Reason.NUMERIC_RANGE, f"the result {result} does not fit the type {value.kind.name}")
    return replace(value, value=result)


def _read_new(request: Request) -> Item:
    given = request.payload.get(Tag.ATTRIBUTE)
    new = attributes.validate(given) if given else _read_wrapped(request, Tag.NEW_ATTRIBUTE)
    if new is None:
        raise Malformed("the request has neither an Attribute nor a New Attribute")
    return new


def _read_wrapped(request: Request, tag: Tag) -> Item | None:
    """Reads the attribute inside a Current Attribute or a New Attribute."""
    if (wrapper := request.payload.get(tag)) is None:
        return None
    if len(wrapper.members()) != 1:
        raise Malformed(f"{format_id(tag)} must hold one attribute")
    return attributes.validate(wrapper.value[0])


def _read_reference(payload: Item) -> Id:
    keys = attributes.parse_references(payload)
    if len(keys) != 1:
        raise Malformed("the request must name one attribute")
    return keys[0]


OPERATIONS = (
    *(get_attributes, get_attribute_list),
    *(add_attribute, modify_attribute, set_attribute, delete_attribute, adjust_attribute),
)
