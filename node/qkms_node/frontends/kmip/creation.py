"""Create and ReKey."""

import time

from msgspec.structs import replace

from qkms.key_ids import join_object_id, tenant_of
from qkms_node.api.call import new_id
from qkms_node.api.convert.kmip_objects import SHAPES, KmipRecord, Restrictions, Shape, count_from_now, is_object
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip import attributes
from qkms_node.frontends.kmip.description import list_labelled
from qkms_node.frontends.kmip.enumerations import Algorithm, KeyFormat, ObjectType
from qkms_node.frontends.kmip.fields import Failure
from qkms_node.frontends.kmip.names import Operation, Reason, Tag
from qkms_node.frontends.kmip.new_records import STORAGE_NOTE, build_record, check_storage, fill_record
from qkms_node.frontends.kmip.objects import require_undestroyed
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.templates import DATES, read_value
from qkms_node.frontends.kmip.ttlv import Item, Type, encode

_ATTRIBUTES = (Tag.TEMPLATE_ATTRIBUTE, Tag.ATTRIBUTES, Tag.PROTECTION_STORAGE_MASKS)
_STORAGE = {Tag.PROTECTION_STORAGE_MASKS: STORAGE_NOTE}
_GENERATED = {
    (shape.algorithm, shape.bits): name for name, shape in SHAPES.items() if name.startswith(("AES_", "HMAC_"))
}
"""The algorithms that Create generates, by KMIP's algorithm and length. The greatest length is the default."""


@serve(
    Operation.CREATE,
    Tag.OBJECT_TYPE,
    *_ATTRIBUTES,
    notes=_STORAGE
    | {Tag.OBJECT_TYPE: "is Symmetric Key: AES of 128, 192 or 256 bits, HMAC-SHA256 or HMAC-SHA512"},
)
async def create(request: Request) -> Payload:
    """Creates a symmetric key."""
    if request.payload.read(Tag.OBJECT_TYPE, Type.ENUMERATION) != ObjectType.SYMMETRIC_KEY:
        raise InvalidField("Object Type", "must be Symmetric Key")
    items = _read_attributes(request.payload)
    algorithm = read_value(items, Tag.CRYPTOGRAPHIC_ALGORITHM, Algorithm.AES)
    usual = max((bits for each, bits in _GENERATED if each == algorithm), default=0)
    bits = read_value(items, Tag.CRYPTOGRAPHIC_LENGTH, usual)
    shape = Shape(algorithm=int(algorithm), bits=bits, key_format=_choose_format(items))
    uid = await request.objects.create(request.caller, _choose_algorithm(shape), build_record(shape, items))
    return [Item(Tag.OBJECT_TYPE, Type.ENUMERATION, ObjectType.SYMMETRIC_KEY), build_uid(uid)]


@serve(Operation.REKEY, Tag.UNIQUE_IDENTIFIER, Tag.OFFSET, *_ATTRIBUTES, notes=_STORAGE)
async def rekey(request: Request) -> Payload:
    """Creates the successor of a symmetric key, which takes its names, and copies its attributes and its owner."""
    items = _read_attributes(request.payload)
    offset_s = request.payload.read(Tag.OFFSET, Type.INTERVAL)
    if offset_s is not None and any(item.tag in DATES for item in items):
        raise Failure(Reason.INVALID_MESSAGE, "an Offset and dates cannot be given together")
    old = await request.objects.find(request.caller, request.uid)
    if old.record.shape.object_type != ObjectType.SYMMETRIC_KEY:
        raise Failure(Reason.INVALID_OBJECT_TYPE, f"{old.uid} is not a symmetric key")
    require_undestroyed(old)
    inherited = KmipRecord(
        replace(old.record.shape, key_format=_choose_format(items)),
        old.record.names,
        _inherit(old.record.restrictions),
        (*old.record.attributes, *map(encode, list_labelled(old))),
        complete=old.record.complete,
        fresh=True,
        replaces=old.uid if is_object(old.key) else "",
    )
    record = fill_record(inherited if offset_s is None else _move_dates(inherited, offset_s), items)
    uid = join_object_id(tenant, new_id()) if (tenant := tenant_of(old.uid)) and record.replaces else ""
    return [build_uid(await request.objects.create(request.caller, _choose_algorithm(record.shape), record, uid))]


def _read_attributes(payload: Item) -> list[Item]:
    check_storage(payload, Tag.PROTECTION_STORAGE_MASKS)
    return list(attributes.parse(payload, is_new=True))


def _choose_format(items: list[Item]) -> int:
    """Returns the format that Get will use by default: Transparent Symmetric Key if requested, or else Raw.

    A request for any other format then contradicts the object.
    """
    is_transparent = read_value(items, Tag.KEY_FORMAT_TYPE) == KeyFormat.TRANSPARENT_SYMMETRIC_KEY
    return int(KeyFormat.TRANSPARENT_SYMMETRIC_KEY if is_transparent else KeyFormat.RAW)


def _choose_algorithm(shape: Shape) -> str:
    if (algorithm := _GENERATED.get((shape.algorithm, shape.bits))) is None:
        raise InvalidField(
            "Cryptographic Algorithm and Length",
            "must be AES with 128, 192 or 256 bits, HMAC-SHA256 with 256, or HMAC-SHA512 with 512",
        )
    return algorithm


def _inherit(old: Restrictions) -> Restrictions:
    return replace(old, revoke_s=None, limits=old.limits and replace(old.limits, count=old.limits.total))


def _move_dates(record: KmipRecord, offset_s: int) -> KmipRecord:
    """Moves all dates so that the successor becomes active `offset_s` from now."""
    old = record.restrictions
    now_s = int(time.time())
    distances_s = {"activate_s": offset_s}
    for name in DATES.values():
        if old.activate_s is not None and (date_s := getattr(old, name)) is not None:
            distances_s[name] = date_s - old.activate_s + offset_s
    if any(abs(each) >= 2**63 - 2**40 for each in distances_s.values()):  # with room for any "now"
        raise InvalidField("Offset", "moves a date of the object out of range")
    return count_from_now(record, now_s, **distances_s)


OPERATIONS = (create, rekey)
