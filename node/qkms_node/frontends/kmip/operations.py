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

_PLACEHOLDER = Item(Tag.UNIQUE_IDENTIFIER, Type.ENUMERATION, 1)
_RESULTS: tuple[Tag, ...] = (Tag.UNIQUE_IDENTIFIER, Tag.PRIVATE_KEY_UNIQUE_IDENTIFIER)
_SOURCES = {
    3: (Operation.CREATE, Tag.UNIQUE_IDENTIFIER),
    4: (Operation.CREATE_KEY_PAIR, Tag.PRIVATE_KEY_UNIQUE_IDENTIFIER),
    5: (Operation.CREATE_KEY_PAIR, Tag.PRIVATE_KEY_UNIQUE_IDENTIFIER),
    6: (Operation.CREATE_KEY_PAIR, Tag.PUBLIC_KEY_UNIQUE_IDENTIFIER),
    11: (Operation.LOCATE, Tag.UNIQUE_IDENTIFIER),
    12: (Operation.REGISTER, Tag.UNIQUE_IDENTIFIER),
    13: (Operation.REKEY, Tag.UNIQUE_IDENTIFIER),
}
"""By the enumeration Unique Identifier: the operation, and the field of its response."""
_ABOUT_THE_SERVER = (Operation.QUERY, Operation.DISCOVER_VERSIONS)
"""Operations whose payload is not checked, because no unknown field could change their result."""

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
    earlier: tuple[Item, ...] = ()
    """The results of the operations before it."""

    @property
    def uid(self) -> str:
        """The object that the request names, or else the placeholder."""
        given = self.payload.get(Tag.UNIQUE_IDENTIFIER) or _PLACEHOLDER
        uid: str = self.placeholder if given == _PLACEHOLDER else self._resolve(given)
        if not uid:
            raise InvalidField("Unique Identifier", "is missing, and no earlier operation has found one object")
        return uid

    def _resolve(self, given: Item) -> str:
        """Returns the identifier that a Unique Identifier field stands for, or an empty text.

        KMIP 2 can refer to the object of an earlier operation in the batch, by that operation's position or kind.
        """
        if given.kind is Type.TEXT:
            return str(given.value)
        if given.kind is Type.INTEGER:
            results = self.earlier[given.value : given.value + 1] if given.value >= 0 else ()
            tags = _RESULTS
        elif given.kind is Type.ENUMERATION and given.value in _SOURCES:
            number, tag = _SOURCES[given.value]
            results = tuple(each for each in self.earlier if each.read(Tag.OPERATION, Type.ENUMERATION) == number)
            tags = (tag,)
        else:
            raise InvalidField("Unique Identifier", "must be text, or name an earlier operation that nodes serve")
        payload = results[-1].get(Tag.RESPONSE_PAYLOAD) if results else None
        return next((each.value for tag in tags for each in payload.all(tag)), "") if payload else ""


Handler = Callable[[Request], Awaitable[Payload]]


@dataclass(frozen=True)
class Served:
    """An operation that nodes serve."""

    number: Operation
    fields: Declaration
    handler: Handler

    async def run(self, request: Request) -> Payload:
        """Checks the fields of the payload, and runs the handler."""
        if self.number not in _ABOUT_THE_SERVER:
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
