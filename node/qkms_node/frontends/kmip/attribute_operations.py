"""Operations that read and change attributes."""

from qkms_node.frontends.kmip import attributes
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.operations import Payload, Request, build_uid, serve


@serve(Operation.GET_ATTRIBUTES, Tag.UNIQUE_IDENTIFIER, Tag.ATTRIBUTE_NAME, Tag.ATTRIBUTE_REFERENCE)
async def get_attributes(request: Request) -> Payload:
    """Returns the attributes that the request names, or all."""
    uid, asked = request.uid, attributes.parse_references(request.payload)
    found = attributes.describe(await request.objects.find(request.caller, uid))
    if Tag.DIGEST in asked:  # only then, because it needs the key itself
        found.append(attributes.digest(await request.objects.material(request.caller, uid)))
    return [build_uid(uid), *attributes.select(found, asked, request.version)]


@serve(Operation.GET_ATTRIBUTE_LIST, Tag.UNIQUE_IDENTIFIER)
async def get_attribute_list(request: Request) -> Payload:
    """Names the attributes of an object."""
    found = attributes.describe(await request.objects.find(request.caller, request.uid))
    return [build_uid(request.uid), *attributes.list_references(found, request.version)]


OPERATIONS = (get_attributes, get_attribute_list)
