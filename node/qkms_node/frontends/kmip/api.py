"""Answers KMIP messages: one response for each operation of a request, in order."""

import time
from collections.abc import Sequence
from dataclasses import replace

import structlog

from qkms_node.api.caller import Caller
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.kmip.fields import Failure, check_fields, declare
from qkms_node.frontends.kmip.names import CONTINUE, STOP, Operation, Reason, Tag, Version
from qkms_node.frontends.kmip.objects import Objects
from qkms_node.frontends.kmip.operations import Request
from qkms_node.frontends.kmip.reasons import explain
from qkms_node.frontends.kmip.table import SERVED, STRUCTURES, VERSIONS, build_version, read_version
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, decode, encode, structure

log = structlog.get_logger(__name__)

MAX_OPERATIONS = 100
UNDO = 3
MANDATORY = 1
"""The Asynchronous Indicator of KMIP 2 that forbids a synchronous response."""
_EPHEMERAL = Item(Tag.EPHEMERAL, Type.BOOLEAN, True)
_TICKET = 6
"""The only type of credential that would change a client's rights. Some clients always send another."""
_SETTING_PLACEHOLDER = frozenset(
    {Operation.CREATE, Operation.CREATE_KEY_PAIR, Operation.REGISTER, Operation.REKEY, Operation.LOCATE}
)
_WITHOUT_EFFECT = frozenset(
    {Operation.LOCATE, Operation.CHECK, Operation.GET, Operation.GET_ATTRIBUTES, Operation.GET_ATTRIBUTE_LIST}
    | {Operation.OBTAIN_LEASE, Operation.QUERY, Operation.DISCOVER_VERSIONS}
)
_NOT_UNDONE = "; the operations before it were not undone: reverse their changes yourself"

HEADER = declare(
    "Request Header",
    Tag.PROTOCOL_VERSION,
    Tag.MAXIMUM_RESPONSE_SIZE,
    Tag.CLIENT_CORRELATION_VALUE,
    Tag.SERVER_CORRELATION_VALUE,
    Tag.ASYNCHRONOUS_INDICATOR,
    Tag.ATTESTATION_CAPABLE_INDICATOR,
    Tag.ATTESTATION_TYPE,
    Tag.AUTHENTICATION,
    Tag.BATCH_ERROR_CONTINUATION_OPTION,
    Tag.BATCH_ORDER_OPTION,
    Tag.TIME_STAMP,
    Tag.BATCH_COUNT,
    notes={
        Tag.MAXIMUM_RESPONSE_SIZE: "fails the first operation whose result does not fit, which may have had its "
        "effect",
        Tag.ASYNCHRONOUS_INDICATOR: "permits what nodes never do; Mandatory is refused",
        Tag.ATTESTATION_CAPABLE_INDICATOR: "offers what nodes never ask for",
        Tag.AUTHENTICATION: "is not verified and grants nothing: the TLS certificate alone identifies the client. "
        "A Ticket is refused",
        Tag.BATCH_ERROR_CONTINUATION_OPTION: "Undo stops too, but cannot take a change back: "
        "earlier results stay Success, and the failure says so",
        Tag.BATCH_ORDER_OPTION: "always holds",
    },
)
BATCH_ITEM = declare(
    "Batch Item",
    Tag.OPERATION,
    Tag.EPHEMERAL,
    Tag.UNIQUE_BATCH_ITEM_ID,
    Tag.REQUEST_PAYLOAD,
    Tag.MESSAGE_EXTENSION,
    notes={Tag.MESSAGE_EXTENSION: "is skipped, or fails the whole message if it is critical"},
)
DECLARATIONS = (HEADER, BATCH_ITEM, *(one.fields for one in SERVED.values()), *STRUCTURES)


class KmipApi:
    """Serves messages of any supported version."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._has_warned = False

    async def respond(self, caller: Caller, message: bytes) -> bytes:
        """The response to a message."""
        version = (1, 0)
        items = []
        try:
            request = decode(message)
            header = request.get(Tag.REQUEST_HEADER)
            numbers = header.get(Tag.PROTOCOL_VERSION) if header is not None else None
            if request.tag != Tag.REQUEST_MESSAGE or header is None or numbers is None:
                raise Malformed("the message is not a KMIP request")
            if (asked := read_version(numbers)) not in VERSIONS:
                raise Malformed(f"KMIP {asked[0]}.{asked[1]} is not supported")
            items = list(request.all(Tag.BATCH_ITEM))
            version = asked
            _check_message(header, items)
            if header.get(Tag.AUTHENTICATION) and caller.principal and not self._has_warned:
                self._has_warned = True
                log.warning("kmip.credentials_not_verified", principal=caller.principal)
            return await self._run_batch(Request(self._objects, caller, version, request), header, items)
        except QkmsError as error:
            return _encode_response(version, [_build_failure(items[0] if items else None, error, version)])

    async def refuse(self, caller: Caller, error: QkmsError) -> bytes:
        """The response to a message that was not read. The refusal is audited."""
        await self._objects.api.pipeline.refuse(caller, "kmip/none", error)
        failure = Failure(Reason.GENERAL_FAILURE, f"{error.message} ({error.code})")
        return _encode_response((1, 0), [_build_failure(None, failure, (1, 0))])

    async def _run_batch(self, request: Request, header: Item, items: list[Item]) -> bytes:
        """Responds with the results up to the first failure, or with all if the batch continues after one."""
        option = header.read(Tag.BATCH_ERROR_CONTINUATION_OPTION, Type.ENUMERATION)
        limit = header.read(Tag.MAXIMUM_RESPONSE_SIZE, Type.INTEGER)
        version = request.version
        correlation = header.get(Tag.CLIENT_CORRELATION_VALUE)
        results: list[Item] = []
        specified = ""
        size = len(_encode_response(version, [], correlation)) if limit else 0
        for item in items:
            try:
                result, placeholder = await _run_item(request, item, specified)
                sent = _drop_payload(result) if item.get(Tag.EPHEMERAL) == _EPHEMERAL else result
                if limit and size + len(encode(sent)) > limit:
                    raise Failure(Reason.RESPONSE_TOO_LARGE, f"the response exceeds {limit} bytes")
            except QkmsError as error:
                done = {each.read(Tag.OPERATION, Type.ENUMERATION) for each in results}
                note = _NOT_UNDONE if option == UNDO and done - _WITHOUT_EFFECT else ""
                result = sent = _build_failure(item, error, version, note)
                placeholder = ""
            results.append(sent)
            if item.read(Tag.OPERATION, Type.ENUMERATION) in _SETTING_PLACEHOLDER:
                specified = placeholder
            if result.get(Tag.RESULT_REASON) and option != CONTINUE:
                break
            size += len(encode(sent)) if limit else 0
            request = replace(request, placeholder=placeholder, earlier=(*request.earlier, result))
        return _encode_response(version, results, correlation)


def _check_message(header: Item, items: Sequence[Item]) -> None:
    """Refuses a message before any of its operations has run."""
    if not 1 <= len(items) <= MAX_OPERATIONS:
        raise Malformed(f"a message has 1 to {MAX_OPERATIONS} operations, not {len(items)}")
    check_fields(HEADER, header)
    if (count := header.read(Tag.BATCH_COUNT, Type.INTEGER, 0)) not in (0, len(items)):
        raise Malformed(f"the Batch Count is {count}, but the message has {len(items)} operations")
    if header.read(Tag.MAXIMUM_RESPONSE_SIZE, Type.INTEGER, 0) < 0:
        raise InvalidField("Maximum Response Size", "must not be negative")
    if header.read(Tag.BATCH_ERROR_CONTINUATION_OPTION, Type.ENUMERATION, 0) not in (0, STOP, CONTINUE, UNDO):
        raise InvalidField("Batch Error Continuation Option", "must be Continue, Stop or Undo")
    credentials = (each for given in header.all(Tag.AUTHENTICATION) for each in given.members())
    if any(each.read(Tag.CREDENTIAL_TYPE, Type.ENUMERATION) == _TICKET for each in credentials):
        message = "a Ticket is not supported: the TLS certificate identifies the client"
        raise Failure(Reason.AUTHENTICATION_NOT_SUCCESSFUL, message)
    if header.get(Tag.ASYNCHRONOUS_INDICATOR) == Item(Tag.ASYNCHRONOUS_INDICATOR, Type.ENUMERATION, MANDATORY):
        raise Failure(Reason.FEATURE_NOT_SUPPORTED, "responses are always synchronous")
    for item in items:
        check_fields(BATCH_ITEM, item)
        item.read(Tag.OPERATION, Type.ENUMERATION)  # raises for another type
        if any(each.read(Tag.CRITICALITY_INDICATOR, Type.BOOLEAN) for each in item.all(Tag.MESSAGE_EXTENSION)):
            raise Failure(Reason.FEATURE_NOT_SUPPORTED, "a critical Message Extension is not supported")


async def _run_item(request: Request, item: Item, specified: str) -> tuple[Item, str]:
    """Runs one operation of a batch. Returns its result, and the ID Placeholder for the next operation.

    The specification says which operations set the placeholder; Locate clears it unless it finds exactly one
    object. Where the specification would leave it empty, it is the object of the latest operation, as in release
    0.1.0.

    Args:
        specified: The value that the placeholder has according to the specification alone.
    """
    number = item.read(Tag.OPERATION, Type.ENUMERATION, 0)
    if number not in SERVED:
        raise Failure(Reason.OPERATION_NOT_SUPPORTED, f"operation {number} is not supported")
    given = item.get(Tag.REQUEST_PAYLOAD) or structure(Tag.REQUEST_PAYLOAD, [])
    payload = structure(Tag.RESPONSE_PAYLOAD, await SERVED[number].run(replace(request, payload=given)))
    result = structure(Tag.BATCH_ITEM, [*_echo(item), Item(Tag.RESULT_STATUS, Type.ENUMERATION, 0), payload])
    if number in _SETTING_PLACEHOLDER:
        return result, _find_uid(result)
    if specified and specified == request.placeholder:
        return result, request.placeholder
    return result, _find_uid(result) or request.placeholder


def _find_uid(result: Item) -> str:
    payload = result.get(Tag.RESPONSE_PAYLOAD) or structure(Tag.RESPONSE_PAYLOAD, [])
    uids = [*payload.all(Tag.UNIQUE_IDENTIFIER), *payload.all(Tag.PRIVATE_KEY_UNIQUE_IDENTIFIER)]
    return uids[0].value if len(uids) == 1 else ""


def _drop_payload(result: Item) -> Item:
    return structure(result.tag, [each for each in result.value if each.tag != Tag.RESPONSE_PAYLOAD])


def _encode_response(version: Version, results: list[Item], correlation: Item | None = None) -> bytes:
    now = Item(Tag.TIME_STAMP, Type.TIME, int(time.time()))
    count = Item(Tag.BATCH_COUNT, Type.INTEGER, len(results))
    header = structure(Tag.RESPONSE_HEADER, [build_version(version), now, correlation, count])
    return encode(structure(Tag.RESPONSE_MESSAGE, [header, *results]))


def _echo(item: Item | None) -> list[Item | None]:
    return [item.get(Tag.OPERATION), item.get(Tag.UNIQUE_BATCH_ITEM_ID)] if item is not None else []


def _build_failure(item: Item | None, error: QkmsError, version: Version, note: str = "") -> Item:
    reason, message = explain(error, version)
    result = [
        Item(Tag.RESULT_STATUS, Type.ENUMERATION, 1),
        Item(Tag.RESULT_REASON, Type.ENUMERATION, reason),
        Item(Tag.RESULT_MESSAGE, Type.TEXT, message + note),
    ]
    return structure(Tag.BATCH_ITEM, [*_echo(item), *result])
