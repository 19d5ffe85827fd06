"""Reading and changing the attributes of KMIP objects, at a real node."""

import asyncio
import hashlib

import pytest

from one_node.local_node import BOB
from protocols.kmip_node import attribute, creation, kmip_node, named
from protocols.kmip_objects import ACTIVE, V2, because, date, flag, read_values, reference, registration, usage
from qkms_client import Rule
from qkms_node.frontends.kmip.attributes import build_custom
from qkms_node.frontends.kmip.names import CONTINUE, Operation, Reason, State, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type, structure

pytestmark = [pytest.mark.node, pytest.mark.slow]

ADD = Operation.ADD_ATTRIBUTE
MODIFY = Operation.MODIFY_ATTRIBUTE
DELETE = Operation.DELETE_ATTRIBUTE


@pytest.fixture
async def kmip(tmp_path):
    async with kmip_node(tmp_path) as client:
        yield client


def index(number):
    return Item(Tag.ATTRIBUTE_INDEX, Type.INTEGER, number)


def custom(value, kind=Type.INTEGER):
    return build_custom("acme", "count", Item(Tag.ATTRIBUTE_VALUE, kind, value))


def new(item, tag=Tag.NEW_ATTRIBUTE):
    return structure(tag, [item])


async def test_instances_are_added_modified_and_deleted(kmip):
    uid = await kmip.create(attribute("x-disk", "a"))
    added = await kmip.call(ADD, uid, attribute("x-disk", "b"))
    assert added.get(Tag.ATTRIBUTE).get(Tag.ATTRIBUTE_INDEX) == index(1)
    await kmip.call(MODIFY, uid, structure(Tag.ATTRIBUTE, [*attribute("x-disk", "c").value, index(1)]))
    assert await read_values(kmip, uid, "x-disk") == ["a", "c"]
    assert (await kmip.call(DELETE, uid, reference("x-disk"))).get(Tag.ATTRIBUTE) == attribute("x-disk", "a")
    assert [await kmip.locate(attribute("x-disk", value)) for value in "abc"] == [[], [], [uid]]


async def test_set_adjust_and_current_attribute_of_version_2(kmip):
    uid = await kmip.create()
    sought = structure(Tag.ATTRIBUTE_REFERENCE, custom(0).value[:2])

    def adjust(how, *amount):
        amounts = (Item(Tag.ADJUSTMENT_VALUE, Type.INTEGER, each) for each in amount)
        return Operation.ADJUST_ATTRIBUTE, uid, sought, Item(Tag.ADJUSTMENT_TYPE, Type.ENUMERATION, how), *amounts

    steps = [
        (adjust(1), None, [1]),
        ((Operation.SET_ATTRIBUTE, uid, new(custom(7))), None, [7]),
        (adjust(2, 3), None, [4]),
        (adjust(3), None, [-4]),
        (adjust(2, 2**31 - 1), Reason.NUMERIC_RANGE, [-4]),
        ((ADD, uid, new(custom(5))), None, [-4, 5]),
        ((Operation.SET_ATTRIBUTE, uid, new(custom(7))), Reason.MULTI_VALUED_ATTRIBUTE, [-4, 5]),
        ((MODIFY, uid, new(custom(5), Tag.CURRENT_ATTRIBUTE), new(custom(6))), None, [-4, 6]),
        ((DELETE, uid, new(custom(5), Tag.CURRENT_ATTRIBUTE)), Reason.ATTRIBUTE_INSTANCE_NOT_FOUND, [-4, 6]),
        ((DELETE, uid, sought), None, []),
        ((DELETE, uid, sought), Reason.ATTRIBUTE_NOT_FOUND, []),
    ]
    for number, (operation, reason, values) in enumerate(steps):
        assert await kmip.attempt(operation, version=V2) == [reason], number
        found = await kmip.call(Operation.GET_ATTRIBUTES, uid, sought, version=V2)
        assert found.get(Tag.ATTRIBUTES).value == tuple(map(custom, values)), number


async def test_concurrent_changes_are_all_kept(kmip):
    uid = await kmip.create()
    changes = [kmip.call(ADD, uid, attribute("x-n", str(number))) for number in range(8)]
    await asyncio.gather(*changes, *(kmip.sdk.update_key(uid.value, labels={"n": str(n)}) for n in range(8)))
    assert sorted(await read_values(kmip, uid, "x-n")) == [str(number) for number in range(8)]


async def test_every_name_is_unique_and_can_be_changed(kmip):
    first = await kmip.create(named("a"), named("b"))
    second = await kmip.create(named("c"))
    taken = [
        creation(named("b")),
        (ADD, second, named("b")),
        (MODIFY, second, named("a")),
        (ADD, first, named("a")),
    ]
    assert await kmip.attempt(*taken, option=CONTINUE) == [Reason.INVALID_FIELD] * 4
    await kmip.call(DELETE, first, reference("Name"))
    await kmip.call(MODIFY, second, named("a"))
    assert [await kmip.locate(named(name)) for name in "abc"] == [[second], [first], []]
    assert (await kmip.sdk.get_key(first.value)).labels == {"kmip": "object", "kmip-name-0": "b"}


async def test_refused_changes_change_nothing(kmip):
    locked = flag("Sensitive", True), flag("Extractable", False), date("Protect Stop", -5)
    uid = await kmip.create(ACTIVE, attribute("Comment", "one"), *locked)
    await kmip.sdk.create_key("native")
    before = [key async for key in kmip.sdk.list_keys()]
    refused = {
        Reason.PERMISSION_DENIED: [
            (MODIFY, uid, attribute("State", State.ACTIVE, Type.ENUMERATION)),
            (MODIFY, uid, usage(0xFF)),
            (MODIFY, uid, date("Activation", 60)),
            (MODIFY, uid, date("Protect Stop", 60)),
            (DELETE, uid, reference("Protect Stop Date")),
            (MODIFY, uid, flag("Sensitive", False)),
            (ADD, uid, flag("Extractable", True)),
        ],
        Reason.ILLEGAL_OPERATION: [(ADD, uid, attribute("Comment", "two"))],
        Reason.ITEM_NOT_FOUND: [(DELETE, uid, reference("x-no")), (DELETE, uid, reference("Comment"), index(1))],
        Reason.INVALID_MESSAGE: [
            (ADD, uid),
            (DELETE, uid, reference("Comment"), Item(Tag.ATTRIBUTE_INDEX, Type.TEXT, "0")),
        ],
        Reason.INVALID_FIELD: [
            (MODIFY, uid, attribute("x-no", "")),
            (ADD, uid, attribute("y-reserved", "")),
            (ADD, uid, attribute("Colour", "red")),
            (ADD, uid, attribute("x-large", "x" * 8_192)),
            (ADD, Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, "native"), attribute("x-a", "")),
            creation(attribute("State", State.COMPROMISED, Type.ENUMERATION)),
            creation(flag("Quantum Safe", True)),
            creation(attribute("Cryptographic Length", 100, Type.INTEGER)),
            registration(attribute("Cryptographic Length", 128, Type.INTEGER)),
        ],
    }
    for reason, operations in refused.items():
        assert await kmip.attempt(*operations, option=CONTINUE) == [reason] * len(operations)
    assert [key async for key in kmip.sdk.list_keys()] == before


async def test_digest_needs_the_permission_to_export_and_leaves_the_key_fresh(kmip):
    uid = (await kmip.call(*registration())).get(Tag.UNIQUE_IDENTIFIER)
    digest, fresh = await read_values(kmip, uid, "Digest", "Fresh")
    assert (digest[1].value, fresh) == (hashlib.sha256(bytes(range(32))).digest(), True)
    await kmip.sdk.create_policy("reader", [Rule(("keys.get",), keys=("*",))])
    await kmip.sdk.create_role("reader", principals=[BOB.uri], policies=["reader"])
    assert await read_values(kmip, uid, "Digest", "Fresh", caller=BOB) == [True]


async def test_get_ends_freshness(kmip):
    group = attribute("Object Group", "g")
    fresh_member = Item(Tag.OBJECT_GROUP_MEMBER, Type.ENUMERATION, 1)
    served = await kmip.create(group)
    fresh = await kmip.create(group)
    await kmip.call(Operation.GET, served)
    assert await kmip.locate(fresh_member, group) == [fresh]


async def test_rekey_moves_names_and_dates_and_links_both(kmip):
    dates = attribute("Activation Date", 100, Type.TIME), attribute("Deactivation Date", 700, Type.TIME)
    short = attribute("Cryptographic Length", 128, Type.INTEGER)
    old = await kmip.create(named("a"), *dates, short, flag("Sensitive", True))
    await kmip.sdk.update_key(old.value, labels={"kmip-group": "g"})
    await kmip.call(Operation.REVOKE, old, because(5))
    heir = (await kmip.call(Operation.REKEY, old, Item(Tag.OFFSET, Type.INTERVAL, 0))).get(Tag.UNIQUE_IDENTIFIER)
    start, end = await read_values(kmip, heir, "Activation Date", "Deactivation Date")
    inherited = await read_values(kmip, heir, "State", "Cryptographic Length", "Sensitive", "Object Group")
    assert (end - start, inherited) == (600, [State.ACTIVE, 128, True, "g"])
    assert await kmip.locate(named("a")) == [heir]
    links = [link for uid in (old, heir) for link in await read_values(kmip, uid, "Link")]
    assert [(kind.value, uid.value) for kind, uid in links] == [(0x106, heir.value), (0x107, old.value)]


async def test_rekey_leaves_a_key_of_another_protocol_as_it_is(kmip):
    key = await kmip.sdk.create_key("native")
    await kmip.call(Operation.REKEY, Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, "native"))
    assert await kmip.sdk.get_key("native") == key
