"""The fields of a message's header and batch items are honoured or refused."""

import pytest

from one_node.local_node import ALICE
from protocols.kmip_node import creation, kmip_node
from protocols.kmip_objects import V2
from protocols.pykmip import enums
from qkms_node.api.caller import Caller
from qkms_node.frontends.kmip.api import KmipApi
from qkms_node.frontends.kmip.names import Operation, Reason, Tag
from qkms_node.frontends.kmip.objects import Objects
from qkms_node.frontends.kmip.table import build_version
from qkms_node.frontends.kmip.ttlv import Item, Type, decode, encode, structure

pytestmark = pytest.mark.node

UNDO = Item(Tag.BATCH_ERROR_CONTINUATION_OPTION, Type.ENUMERATION, 3)


@pytest.fixture
async def kmip(tmp_path):
    async with kmip_node(tmp_path) as client:
        yield client


def item(operation, *payload, more=()):
    number = Item(Tag.OPERATION, Type.ENUMERATION, operation)
    return structure(Tag.BATCH_ITEM, [number, structure(Tag.REQUEST_PAYLOAD, payload), *more])


def extension(critical):
    return structure(Tag.MESSAGE_EXTENSION, [Item(Tag.CRITICALITY_INDICATOR, Type.BOOLEAN, critical)])


def credential(kind):
    given = structure(Tag.CREDENTIAL, [Item(Tag.CREDENTIAL_TYPE, Type.ENUMERATION, kind)])
    return structure(Tag.AUTHENTICATION, [given])


async def respond(kmip, header, *items):
    api = KmipApi(Objects(kmip.node.node._listeners.api))
    message = structure(Tag.REQUEST_MESSAGE, [structure(Tag.REQUEST_HEADER, [build_version(V2), *header]), *items])
    return await api.respond(Caller("kmip", ALICE.uri), encode(message))


def list_reasons(response):
    return [each.read(Tag.RESULT_REASON, Type.ENUMERATION) for each in decode(response).all(Tag.BATCH_ITEM)]


async def test_refused_message_runs_no_operation(kmip):
    create = item(*creation())
    cases = [
        ([], item(*creation(), more=[extension(True)]), Reason.FEATURE_NOT_SUPPORTED),
        ([Item(UNDO.tag, UNDO.kind, 4)], create, Reason.INVALID_FIELD),
        ([Item(Tag.ASYNCHRONOUS_INDICATOR, Type.ENUMERATION, 1)], create, Reason.FEATURE_NOT_SUPPORTED),
        ([Item(Tag.BATCH_COUNT, Type.INTEGER, 3)], create, Reason.INVALID_MESSAGE),
        ([credential(6)], create, Reason.AUTHENTICATION_NOT_SUCCESSFUL),
        ([Item(Tag.SALT, Type.BYTES, b"salt")], create, Reason.INVALID_FIELD),
    ]
    for header, last, reason in cases:
        assert list_reasons(await respond(kmip, header, create, last)) == [reason]
    assert not await kmip.locate()


async def test_optional_fields_are_served(kmip):
    correlation = Item(Tag.CLIENT_CORRELATION_VALUE, Type.TEXT, "job 7")
    quiet = item(*creation(), more=[extension(False), Item(Tag.EPHEMERAL, Type.BOOLEAN, True)])
    response = await respond(kmip, [correlation, UNDO, credential(1)], item(Operation.LOCATE), quiet)
    header, _, created = decode(response).value
    assert list_reasons(response) == [None, None]
    assert (header.get(Tag.CLIENT_CORRELATION_VALUE), created.get(Tag.RESPONSE_PAYLOAD)) == (correlation, None)


async def test_maximum_response_size_is_exact(kmip):
    query = item(Operation.QUERY, Item(Tag.QUERY_FUNCTION, Type.ENUMERATION, 1))
    size = len(await respond(kmip, [], query, query))
    for limit, last in ((size, None), (size - 1, Reason.RESPONSE_TOO_LARGE)):
        response = await respond(kmip, [Item(Tag.MAXIMUM_RESPONSE_SIZE, Type.INTEGER, limit)], query, query)
        assert list_reasons(response) == [None, last]


async def test_naming_another_object_leaves_the_placeholder(kmip):
    other = await kmip.create()
    assert await kmip.attempt(creation(), (Operation.CHECK, other), (Operation.DESTROY,)) == [None] * 3
    assert await kmip.locate() == [other]


async def test_version_2_names_objects_of_earlier_operations(kmip):
    references = (Type.INTEGER, 0), (Type.ENUMERATION, 1), (Type.ENUMERATION, 3), (Type.ENUMERATION, 12)
    checks = [(Operation.CHECK, Item(Tag.UNIQUE_IDENTIFIER, *each)) for each in references]
    *served, refused = await kmip.send(creation(), creation(), *checks, version=V2)
    first, second, *checked = (each.get(Tag.RESPONSE_PAYLOAD).get(Tag.UNIQUE_IDENTIFIER) for each in served)
    assert checked == [first, second, second]
    assert refused.read(Tag.RESULT_REASON, Type.ENUMERATION) == Reason.INVALID_FIELD, "nothing was registered"


async def test_batch_that_asks_for_undo_runs_and_its_failure_says_what_remains(kmip):
    absent = Operation.GET, Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, "absent")
    assert await kmip.attempt(creation(), (Operation.GET,), creation(), option=UNDO.value) == [None] * 3
    for first, remains in ((creation(), True), ((Operation.LOCATE,), False)):
        done, failed = await kmip.send(first, absent, creation(), option=UNDO.value)
        assert done.read(Tag.RESULT_STATUS, Type.ENUMERATION) == 0
        assert ("not undone" in failed.read(Tag.RESULT_MESSAGE, Type.TEXT)) is remains
    assert len(await kmip.locate()) == 3


@pytest.mark.parametrize("minor", [3, 4])
async def test_query_names_the_documented_profiles(kmip, minor):
    found = await kmip.call(Operation.QUERY, Item(Tag.QUERY_FUNCTION, Type.ENUMERATION, 10), version=(1, minor))
    names = [enums.ProfileName(each.read(Tag.PROFILE_NAME, Type.ENUMERATION)).name for each in found.value]
    servers = "SYMMETRIC_KEY_LIFECYCLE", "ASYMMETRIC_KEY_LIFECYCLE", "OPAQUE_MANAGED_OBJECT_STORE"
    expected = "BASELINE_SERVER_TLSv12", *(f"{each}_SERVER" for each in servers)
    assert names == [f"{each}_KMIPv1{minor}" for each in expected]


async def test_placeholder_that_no_operation_has_set_follows_the_latest_object(kmip):
    first = await kmip.create()
    second = await kmip.create()
    steps = (Operation.GET, first), (Operation.GET, second), (Operation.QUERY,), (Operation.DESTROY,)
    assert await kmip.attempt(*steps) == [None] * 4
    assert await kmip.locate() == [first]


async def test_unset_header_fields_and_unverified_credentials_are_accepted(kmip):
    unset = [Item(Tag.BATCH_COUNT, Type.INTEGER, 0), Item(UNDO.tag, UNDO.kind, 0)]
    for header in (unset, *([credential(kind)] for kind in range(1, 6))):
        assert list_reasons(await respond(kmip, header, item(Operation.LOCATE))) == [None]
