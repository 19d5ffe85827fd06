"""Activate, Revoke and Destroy."""

from qkms_node.frontends.kmip.names import KEY_COMPROMISE, Operation, Tag
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve
from qkms_node.frontends.kmip.ttlv import Type


@serve(Operation.ACTIVATE, Tag.UNIQUE_IDENTIFIER)
async def activate(request: Request) -> Payload:
    """Makes an object active."""
    await request.objects.activate(request.caller, request.uid)
    return [build_uid(request.uid)]


@serve(Operation.REVOKE, Tag.UNIQUE_IDENTIFIER, Tag.REVOCATION_REASON, Tag.COMPROMISE_OCCURRENCE_DATE)
async def revoke(request: Request) -> Payload:
    """Ends the use of an object for new data."""
    reason = request.payload.get(Tag.REVOCATION_REASON)
    code = reason.read(Tag.REVOCATION_REASON_CODE, Type.ENUMERATION, 0) if reason is not None else 0
    await request.objects.revoke(request.caller, request.uid, compromised=code == KEY_COMPROMISE)
    return [build_uid(request.uid)]


@serve(Operation.DESTROY, Tag.UNIQUE_IDENTIFIER)
async def destroy(request: Request) -> Payload:
    """Destroys an object."""
    await request.objects.destroy(request.caller, request.uid)
    return [build_uid(request.uid)]


OPERATIONS = (activate, revoke, destroy)
