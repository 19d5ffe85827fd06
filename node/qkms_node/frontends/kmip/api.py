"""Answers KMIP messages: one response for each operation of a request, in order."""

import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from qkms_node.api.caller import Caller
from qkms_node.api.handlers.kmip import Data
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.frontends.kmip import attributes
from qkms_node.frontends.kmip.locate import parse_search
from qkms_node.frontends.kmip.names import (
    AES,
    CONTINUE,
    GCM,
    KEY_COMPROMISE,
    RAW,
    STOP,
    SYMMETRIC_KEY_OBJECT,
    Operation,
    Reason,
    Tag,
    Version,
)
from qkms_node.frontends.kmip.objects import KEY_BYTES, Objects
from qkms_node.frontends.kmip.ttlv import Item, Malformed, Type, decode, encode, structure

VERSIONS = ((2, 1), (2, 0), (1, 4), (1, 3), (1, 2), (1, 1), (1, 0))
MAX_OPERATIONS = 100

_REASONS = {
    "PERMISSION_DENIED": Reason.PERMISSION_DENIED,
    "KEY_NOT_FOUND": Reason.ITEM_NOT_FOUND,
    "KEY_DELETED": Reason.ITEM_NOT_FOUND,
    "VERSION_NOT_FOUND": Reason.ITEM_NOT_FOUND,
    "VERSION_LOST": Reason.ITEM_NOT_FOUND,
    "NOT_EXPORTABLE": Reason.NOT_EXTRACTABLE,
    "INVALID_FIELD": Reason.INVALID_FIELD,
    "CIPHERTEXT_REJECTED": Reason.CRYPTOGRAPHIC_FAILURE,
    "ILLEGAL_TRANSITION": Reason.WRONG_KEY_LIFECYCLE_STATE,
    "VERSION_STAGED": Reason.WRONG_KEY_LIFECYCLE_STATE,
    "VERSION_COMPROMISED": Reason.WRONG_KEY_LIFECYCLE_STATE,
    "VERSION_DESTROYED": Reason.ITEM_NOT_FOUND,
    "VERSION_DISABLED": Reason.ITEM_NOT_FOUND,
    "KEY_EXISTS": Reason.NON_UNIQUE_NAME_ATTRIBUTE,
    "NOT_SUPPORTED": Reason.FEATURE_NOT_SUPPORTED,
}
_REASONS_OF_VERSION_1 = {
    Reason.WRONG_KEY_LIFECYCLE_STATE: Reason.PERMISSION_DENIED,
    Reason.NON_UNIQUE_NAME_ATTRIBUTE: Reason.INVALID_FIELD,
}

Payload = list[Item | None]


class KmipApi:
    """Serves messages of any supported version."""

    def __init__(self, objects: Objects, version: str) -> None:
        self._objects = objects
        self._version = version
        self._operations: dict[Operation, Callable[[Caller, Item, Version], Awaitable[Payload]]] = {
            Operation.CREATE: self._create,
            Operation.REGISTER: self._register,
            Operation.REKEY: self._rekey,
            Operation.LOCATE: self._locate,
            Operation.GET: self._get,
            Operation.GET_ATTRIBUTES: self._get_attributes,
            Operation.GET_ATTRIBUTE_LIST: self._get_attribute_list,
            Operation.ACTIVATE: self._activate,
            Operation.REVOKE: self._revoke,
            Operation.DESTROY: self._destroy,
            Operation.QUERY: self._query,
            Operation.DISCOVER_VERSIONS: self._discover,
            Operation.ENCRYPT: self._encrypt,
            Operation.DECRYPT: self._decrypt,
        }

    async def respond(self, caller: Caller, message: bytes) -> bytes:
        """The response to a message."""
        major, minor = 1, 0
        try:
            request = decode(message)
            header = request.get(Tag.REQUEST_HEADER)
            version = header.get(Tag.PROTOCOL_VERSION) if header is not None else None
            if request.tag != Tag.REQUEST_MESSAGE or header is None or version is None:
                raise Malformed("the message is not a KMIP request")
            asked = tuple(
                version.read(tag, Type.INTEGER, 0)
                for tag in (Tag.PROTOCOL_VERSION_MAJOR, Tag.PROTOCOL_VERSION_MINOR)
            )
            if asked not in VERSIONS:
                raise Malformed(f"KMIP {asked[0]}.{asked[1]} is not supported")
            major, minor = asked
            items = list(request.all(Tag.BATCH_ITEM))
            if not 1 <= len(items) <= MAX_OPERATIONS:
                raise Malformed(f"a message has 1 to {MAX_OPERATIONS} operations, not {len(items)}")
            option = header.read(Tag.BATCH_ERROR_CONTINUATION_OPTION, Type.ENUMERATION, STOP)
        except Malformed as error:
            return _message(major, minor, [_build_failure(None, Reason.INVALID_MESSAGE, str(error))])
        return _message(major, minor, await self._run_batch(caller, items, (major, minor), option == CONTINUE))

    async def refuse(self, caller: Caller, error: QkmsError) -> bytes:
        """The response to a message that was not read. The refusal is audited."""
        await self._objects.pipeline.refuse(caller, "kmip/none", error)
        return _message(1, 0, [_build_failure(None, Reason.GENERAL_FAILURE, f"{error.message} ({error.code})")])

    async def _run_batch(self, caller: Caller, items: list[Item], version: Version, continues: bool) -> list[Item]:
        """Returns the results up to the first failure, or of all operations if the batch continues after one.

        An operation that names no object uses that of the one before: KMIP's ID Placeholder.
        """
        answers: list[Item] = []
        last: Item | None = None
        for item in items:
            answers.append(await self._run_item(caller, item, version, last))
            payload = answers[-1].get(Tag.RESPONSE_PAYLOAD)
            if payload is None and not continues:
                break
            uids = list(payload.all(Tag.UNIQUE_IDENTIFIER)) if payload is not None else []
            last = uids[0] if len(uids) == 1 else None
        return answers

    async def _run_item(self, caller: Caller, item: Item, version: Version, last: Item | None) -> Item:
        number = item.read(Tag.OPERATION, Type.ENUMERATION, 0)
        handler = self._operations.get(number)
        if handler is None:
            return _build_failure(item, Reason.OPERATION_NOT_SUPPORTED, f"operation {number} is not supported")
        try:
            payload = item.get(Tag.REQUEST_PAYLOAD) or structure(Tag.REQUEST_PAYLOAD, [])
            if number != Operation.LOCATE:
                payload = _fill_placeholder(payload, last)
            answer = await handler(caller, payload, version)
        except Malformed as error:
            return _build_failure(item, Reason.INVALID_MESSAGE, str(error))
        except QkmsError as error:
            reason = _REASONS.get(error.code, Reason.GENERAL_FAILURE)
            if error.metadata.get("state") == "DEACTIVATED":  # revoked, and so not gone like a disabled version
                reason = Reason.WRONG_KEY_LIFECYCLE_STATE
            if version < (2, 0):
                reason = _REASONS_OF_VERSION_1.get(reason, reason)
            return _build_failure(item, reason, f"{error.message} ({error.code})")
        return structure(
            Tag.BATCH_ITEM,
            [
                *_echo(item),
                Item(Tag.RESULT_STATUS, Type.ENUMERATION, 0),
                structure(Tag.RESPONSE_PAYLOAD, answer),
            ],
        )

    async def _create(self, caller: Caller, payload: Item, version: Version) -> Payload:
        _require_symmetric(payload)
        uid = await self._objects.create(caller, attributes.parse_client_attributes(payload))
        return [Item(Tag.OBJECT_TYPE, Type.ENUMERATION, SYMMETRIC_KEY_OBJECT), _uid(uid)]

    async def _register(self, caller: Caller, payload: Item, version: Version) -> Payload:
        _require_symmetric(payload)
        key = payload.get(Tag.SYMMETRIC_KEY)
        block = key.get(Tag.KEY_BLOCK) if key is not None else None
        value = block.get(Tag.KEY_VALUE) if block is not None else None
        if block is None or value is None or block.read(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION) != RAW:
            raise InvalidField("key block", "must hold a key in the format Raw")
        material = value.read(Tag.KEY_MATERIAL, Type.BYTES, b"")
        if len(material) != KEY_BYTES:
            raise InvalidField("key material", f"must have {KEY_BYTES} bytes")
        return [_uid(await self._objects.register(caller, material, attributes.parse_client_attributes(payload)))]

    async def _rekey(self, caller: Caller, payload: Item, version: Version) -> Payload:
        old = await self._objects.find(caller, _read_uid(payload))
        inherited = replace(old.given, activated_s=int(time.time()) if old.given.activated_s else 0)
        given = attributes.parse_client_attributes(payload, inherited)
        return [_uid(await self._objects.create(caller, given, old.uid if old.given.name else ""))]

    async def _locate(self, caller: Caller, payload: Item, version: Version) -> Payload:
        search = parse_search(payload)
        uids = search.select(await self._objects.list_candidates(caller, search.name, search.may_match))
        total = Item(Tag.LOCATED_ITEMS, Type.INTEGER, len(uids)) if version >= (1, 3) else None
        return [total, *map(_uid, uids[search.page])]

    async def _get(self, caller: Caller, payload: Item, version: Version) -> Payload:
        if payload.read(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, RAW) != RAW or payload.get(
            Tag.KEY_WRAPPING_SPECIFICATION
        ):
            raise InvalidField("key format type", "must be Raw, without wrapping")
        uid = _read_uid(payload)
        material = Item(Tag.KEY_MATERIAL, Type.BYTES, await self._objects.material(caller, uid))
        block = structure(
            Tag.KEY_BLOCK,
            [
                Item(Tag.KEY_FORMAT_TYPE, Type.ENUMERATION, RAW),
                structure(Tag.KEY_VALUE, [material]),
                Item(Tag.CRYPTOGRAPHIC_ALGORITHM, Type.ENUMERATION, AES),
                Item(Tag.CRYPTOGRAPHIC_LENGTH, Type.INTEGER, attributes.KEY_BITS),
            ],
        )
        kind = Item(Tag.OBJECT_TYPE, Type.ENUMERATION, SYMMETRIC_KEY_OBJECT)
        return [kind, _uid(uid), structure(Tag.SYMMETRIC_KEY, [block])]

    async def _get_attributes(self, caller: Caller, payload: Item, version: Version) -> Payload:
        uid, asked = _read_uid(payload), attributes.parse_references(payload)
        found = attributes.describe(await self._objects.find(caller, uid))
        if Tag.DIGEST in asked:  # only then, because it needs the key itself
            found.append(attributes.digest(await self._objects.material(caller, uid)))
        return [_uid(uid), *attributes.select(found, asked, version)]

    async def _get_attribute_list(self, caller: Caller, payload: Item, version: Version) -> Payload:
        uid = _read_uid(payload)
        found = attributes.describe(await self._objects.find(caller, uid))
        return [_uid(uid), *attributes.list_references(found, version)]

    async def _activate(self, caller: Caller, payload: Item, version: Version) -> Payload:
        uid = _read_uid(payload)
        await self._objects.activate(caller, uid)
        return [_uid(uid)]

    async def _revoke(self, caller: Caller, payload: Item, version: Version) -> Payload:
        uid, reason = _read_uid(payload), payload.get(Tag.REVOCATION_REASON)
        code = reason.read(Tag.REVOCATION_REASON_CODE, Type.ENUMERATION, 0) if reason is not None else 0
        await self._objects.revoke(caller, uid, compromised=code == KEY_COMPROMISE)
        return [_uid(uid)]

    async def _destroy(self, caller: Caller, payload: Item, version: Version) -> Payload:
        uid = _read_uid(payload)
        await self._objects.destroy(caller, uid)
        return [_uid(uid)]

    async def _query(self, caller: Caller, payload: Item, version: Version) -> Payload:
        asked = {item.value for item in payload.all(Tag.QUERY_FUNCTION)}
        answer: Payload = []
        if 1 in asked:
            answer += [Item(Tag.OPERATION, Type.ENUMERATION, int(operation)) for operation in self._operations]
        if 2 in asked:
            answer.append(Item(Tag.OBJECT_TYPE, Type.ENUMERATION, SYMMETRIC_KEY_OBJECT))
        if 3 in asked:
            answer.append(Item(Tag.VENDOR_IDENTIFICATION, Type.TEXT, f"qkms {self._version}"))
        return answer

    async def _discover(self, caller: Caller, payload: Item, version: Version) -> Payload:
        theirs = {
            tuple(
                item.read(tag, Type.INTEGER, 0) for tag in (Tag.PROTOCOL_VERSION_MAJOR, Tag.PROTOCOL_VERSION_MINOR)
            )
            for item in payload.all(Tag.PROTOCOL_VERSION)
        }
        return [_protocol(*each) for each in VERSIONS if not theirs or each in theirs]

    async def _encrypt(self, caller: Caller, payload: Item, version: Version) -> Payload:
        uid = _read_uid(payload)
        _require_gcm(payload)
        encrypted = await self._objects.encrypt(caller, _read_data(uid, payload))
        return [
            _uid(uid),
            Item(Tag.DATA, Type.BYTES, encrypted.data),
            Item(Tag.IV_COUNTER_NONCE, Type.BYTES, encrypted.nonce),
            Item(Tag.AUTHENTICATED_ENCRYPTION_TAG, Type.BYTES, encrypted.tag),
        ]

    async def _decrypt(self, caller: Caller, payload: Item, version: Version) -> Payload:
        uid = _read_uid(payload)
        _require_gcm(payload)
        return [
            _uid(uid),
            Item(Tag.DATA, Type.BYTES, await self._objects.decrypt(caller, _read_data(uid, payload))),
        ]


def _read_data(uid: str, payload: Item) -> Data:
    tags = (
        Tag.DATA,
        Tag.AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA,
        Tag.IV_COUNTER_NONCE,
        Tag.AUTHENTICATED_ENCRYPTION_TAG,
    )
    return Data(f"keys/{uid}", *(payload.read(tag, Type.BYTES, b"") for tag in tags))


def _message(major: int, minor: int, items: list[Item]) -> bytes:
    header = structure(
        Tag.RESPONSE_HEADER,
        [
            _protocol(major, minor),
            Item(Tag.TIME_STAMP, Type.TIME, int(time.time())),
            Item(Tag.BATCH_COUNT, Type.INTEGER, len(items)),
        ],
    )
    return encode(structure(Tag.RESPONSE_MESSAGE, [header, *items]))


def _protocol(major: int, minor: int) -> Item:
    return structure(
        Tag.PROTOCOL_VERSION,
        [
            Item(Tag.PROTOCOL_VERSION_MAJOR, Type.INTEGER, major),
            Item(Tag.PROTOCOL_VERSION_MINOR, Type.INTEGER, minor),
        ],
    )


def _echo(item: Item | None) -> list[Item | None]:
    return [item.get(Tag.OPERATION), item.get(Tag.UNIQUE_BATCH_ITEM_ID)] if item is not None else []


def _build_failure(item: Item | None, reason: Reason, message: str) -> Item:
    result: list[Any] = [
        Item(Tag.RESULT_STATUS, Type.ENUMERATION, 1),
        Item(Tag.RESULT_REASON, Type.ENUMERATION, int(reason)),
        Item(Tag.RESULT_MESSAGE, Type.TEXT, message),
    ]
    return structure(Tag.BATCH_ITEM, [*_echo(item), *result])


def _uid(uid: str) -> Item:
    return Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, uid)


def _fill_placeholder(payload: Item, last: Item | None) -> Item:
    """The payload, with the object `last` if it names none. KMIP 2 may also name the placeholder by a number."""
    uid = payload.get(Tag.UNIQUE_IDENTIFIER)
    if last is None or payload.kind is not Type.STRUCTURE or (uid is not None and uid.kind is Type.TEXT):
        return payload
    return structure(payload.tag, [last, *payload.value])


def _read_uid(payload: Item) -> str:
    uid = payload.read(Tag.UNIQUE_IDENTIFIER, Type.TEXT, "")
    if not uid:
        raise InvalidField("unique identifier", "is missing")
    return str(uid)


def _require_symmetric(payload: Item) -> None:
    if payload.read(Tag.OBJECT_TYPE, Type.ENUMERATION) != SYMMETRIC_KEY_OBJECT:
        raise InvalidField("object type", "must be a symmetric key")


def _require_gcm(payload: Item) -> None:
    parameters = payload.get(Tag.CRYPTOGRAPHIC_PARAMETERS)
    mode = parameters.read(Tag.BLOCK_CIPHER_MODE, Type.ENUMERATION, GCM) if parameters is not None else GCM
    if mode != GCM:
        raise InvalidField("block cipher mode", "must be GCM")
