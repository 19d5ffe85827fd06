"""Operations that change the state of an object, or ask whether a client may use it."""

import time

from qkms_node.api.convert.kmip_objects import Revocation, Usage, compute_state
from qkms_node.errors import InvalidField
from qkms_node.frontends.kmip.description import LEASE_S, list_instances
from qkms_node.frontends.kmip.enumerations import RevocationReason
from qkms_node.frontends.kmip.fields import Failure, check_fields, declare
from qkms_node.frontends.kmip.names import Operation, Reason, State, Tag
from qkms_node.frontends.kmip.objects import require_protecting, require_undestroyed
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

MAX_MESSAGE = 1_024
REASON = declare(
    "Revocation Reason",
    Tag.REVOCATION_REASON_CODE,
    Tag.REVOCATION_MESSAGE,
    notes={Tag.REVOCATION_MESSAGE: f"is cut after {MAX_MESSAGE:,} characters"},
)
_PROTECTING = Usage.SIGN | Usage.ENCRYPT | Usage.WRAP_KEY | Usage.MAC_GENERATE


@serve(Operation.ACTIVATE, Tag.UNIQUE_IDENTIFIER)
async def activate(request: Request) -> Payload:
    """Makes an object active."""
    await request.objects.activate(request.caller, request.uid)
    return [build_uid(request.uid)]


@serve(Operation.REVOKE, Tag.UNIQUE_IDENTIFIER, Tag.REVOCATION_REASON, Tag.COMPROMISE_OCCURRENCE_DATE)
async def revoke(request: Request) -> Payload:
    """Deactivates an object, or marks it as compromised."""
    reason = request.payload.get(Tag.REVOCATION_REASON) or structure(Tag.REVOCATION_REASON, [])
    check_fields(REASON, reason)
    revocation = Revocation(
        reason.read(Tag.REVOCATION_REASON_CODE, Type.ENUMERATION, int(RevocationReason.UNSPECIFIED)),
        reason.read(Tag.REVOCATION_MESSAGE, Type.TEXT, "")[:MAX_MESSAGE],
        request.payload.read(Tag.COMPROMISE_OCCURRENCE_DATE, Type.TIME),
    )
    await request.objects.revoke(request.caller, request.uid, revocation)
    return [build_uid(request.uid)]


@serve(Operation.DESTROY, Tag.UNIQUE_IDENTIFIER)
async def destroy(request: Request) -> Payload:
    """Destroys an object."""
    await request.objects.destroy(request.caller, request.uid)
    return [build_uid(request.uid)]


@serve(
    Operation.CHECK,
    *(Tag.UNIQUE_IDENTIFIER, Tag.USAGE_LIMITS_COUNT, Tag.CRYPTOGRAPHIC_USAGE_MASK, Tag.LEASE_TIME),
    notes={Tag.UNIQUE_IDENTIFIER: "is returned on success; a failure names the field in its Result Message"},
)
async def check(request: Request) -> Payload:
    """Fails unless the attributes of an object allow the use that the request describes."""
    payload = request.payload
    one = await request.objects.read(request.caller, request.uid)
    given = one.record.restrictions
    mask = payload.read(Tag.CRYPTOGRAPHIC_USAGE_MASK, Type.INTEGER, 0)
    require_undestroyed(one)
    if not given.allows(mask):
        message = f"the Cryptographic Usage Mask of {one.uid} is {given.usage:#x}"
        raise Failure(Reason.INCOMPATIBLE_CRYPTOGRAPHIC_USAGE_MASK, message)
    if mask & _PROTECTING:
        require_protecting(one)
    if given.limits and payload.read(Tag.USAGE_LIMITS_COUNT, Type.LONG, 0) > given.limits.count:
        raise Failure(Reason.USAGE_LIMIT_EXCEEDED, f"the Usage Limits Count of {one.uid} is {given.limits.count}")
    if payload.read(Tag.LEASE_TIME, Type.INTERVAL, 0) > LEASE_S:
        raise Failure(Reason.PERMISSION_DENIED, f"the Lease Time of {one.uid} is {LEASE_S} s")
    return [build_uid(one.uid)]


@serve(Operation.OBTAIN_LEASE, Tag.UNIQUE_IDENTIFIER)
async def obtain_lease(request: Request) -> Payload:
    """Grants a lease on an object that is Pre-Active or Active."""
    one = await request.objects.read(request.caller, request.uid)
    if (state := compute_state(one, time.time())) > State.ACTIVE:
        raise Failure(Reason.WRONG_KEY_LIFECYCLE_STATE, f"{one.uid} is {state.name.title()}")
    lease = Item(Tag.LEASE_TIME, Type.INTERVAL, LEASE_S)
    return [build_uid(one.uid), lease, *list_instances(one, Tag.LAST_CHANGE_DATE, time.time())]


@serve(Operation.GET_USAGE_ALLOCATION, Tag.UNIQUE_IDENTIFIER, Tag.USAGE_LIMITS_COUNT)
async def get_usage_allocation(request: Request) -> Payload:
    """Takes a part of the Usage Limits for a client that holds the key."""
    amount = request.payload.read(Tag.USAGE_LIMITS_COUNT, Type.LONG, 0)
    if amount < 1:
        raise InvalidField("Usage Limits Count", "must be at least 1")
    await request.objects.allocate(request.caller, request.uid, "keys.export", amount)
    return [build_uid(request.uid)]


OPERATIONS = (activate, revoke, destroy, check, obtain_lease, get_usage_allocation)
STRUCTURES = (REASON,)
