"""What the modules of operations share: the request, the declaration of its fields, and failures."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from qkms_node.api.caller import Caller
from qkms_node.errors import InvalidField
from qkms_node.frontends.declarations import Declaration
from qkms_node.frontends.kmip.fields import check_fields, declare, format_name
from qkms_node.frontends.kmip.names import Operation, Tag, Version
from qkms_node.frontends.kmip.objects import Objects
from qkms_node.frontends.kmip.ttlv import Item, Type

Payload = list[Item | None]
"""The fields of a response; those that are None are left out."""


@dataclass(frozen=True)
class Request:
    """One operation of a message. `placeholder`: the object of an earlier operation, KMIP's ID Placeholder."""

    objects: Objects
    caller: Caller
    version: Version
    payload: Item
    placeholder: str = ""

    @property
    def uid(self) -> str:
        """The object that the request names, or else the placeholder. KMIP 2 may name that by a number."""
        given = self.payload.get(Tag.UNIQUE_IDENTIFIER)
        if (
            given is not None
            and given.kind is not Type.TEXT
            and (given.kind, given.value) != (Type.ENUMERATION, 1)
        ):
            raise InvalidField("Unique Identifier", "must be text, or the enumeration ID Placeholder")
        uid: str = given.value if given is not None and given.kind is Type.TEXT else self.placeholder
        if not uid:
            raise InvalidField("Unique Identifier", "is missing, and no earlier operation has found one object")
        return uid


Handler = Callable[[Request], Awaitable[Payload]]


@dataclass(frozen=True)
class Served:
    """An operation that nodes serve."""

    number: Operation
    fields: Declaration
    handler: Handler

    async def run(self, request: Request) -> Payload:
        """Checks the fields of the payload, and runs the handler."""
        check_fields(self.fields, request.payload)
        return await self.handler(request)


def serve(
    number: Operation,
    *honoured: Tag,
    refused: Mapping[Tag, str] | None = None,
    notes: Mapping[Tag, str] | None = None,
) -> Callable[[Handler], Served]:
    """Declares an operation and the fields of its payload. List the result in the module's OPERATIONS."""
    fields = declare(format_name(number), *honoured, refused=refused, notes=notes)
    return lambda handler: Served(number, fields, handler)


def build_uid(uid: str) -> Item:
    """Builds a Unique Identifier."""
    return Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, uid)
