"""States and restrictions of KMIP objects, as KMIP clients and the SDK meet them."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from protocols.kmip_node import attribute, kmip_node
from protocols.kmip_objects import ACTIVE, V2, because, date, flag, read_values, usage
from protocols.kmip_requests import Number, Session, read
from qkms_client import QkmsError
from qkms_node.frontends.kmip.enumerations import Algorithm, KeyFormat, RevocationReason
from qkms_node.frontends.kmip.names import BYTES, CONTINUE, Operation, Reason, State, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type
from qkms_node.ledger.kmip.records import Usage
from qkms_node.service.keys import versions

pytestmark = [pytest.mark.node, pytest.mark.slow]

DATA = Item(Tag.DATA, Type.BYTES, bytes(16))


@pytest.fixture
async def kmip(tmp_path):
    async with kmip_node(tmp_path) as client:
        yield client


async def outcome(call):
    try:
        await call
    except QkmsError as error:
        return error.reason
    return "OK"


def count(amount):
    return Item(Tag.USAGE_LIMITS_COUNT, Type.LONG, amount)


async def test_usage_mask_binds_every_protocol_but_not_get(kmip):
    uid = await kmip.create(ACTIVE, usage(Usage.ENCRYPT))
    sealed = await kmip.sdk.encrypt(uid.value, b"data")
    assert await outcome(kmip.sdk.decrypt(uid.value, sealed.ciphertext)) == "ALGORITHM_UNSUITABLE"
    encrypted = await kmip.call(Operation.ENCRYPT, uid, DATA)
    results = await kmip.attempt((Operation.GET, uid), (Operation.DECRYPT, *encrypted.value), version=V2)
    assert results == [None, Reason.INCOMPATIBLE_CRYPTOGRAPHIC_USAGE_MASK]
    masks = (Item(Tag.CRYPTOGRAPHIC_USAGE_MASK, Type.INTEGER, mask) for mask in (4, 12))
    assert await kmip.attempt(*((Operation.CHECK, uid, mask) for mask in masks)) == [
        None,
        Reason.PERMISSION_DENIED,
    ]


async def test_mask_in_labels_stays_without_effect_after_a_change(kmip):
    labels = {"kmip": "object", "kmip-usage": "64", "kmip-activated": "1"}
    await kmip.sdk.create_key("kmip-old", labels=labels, exportable=True)
    uid = Item(Tag.UNIQUE_IDENTIFIER, Type.TEXT, "kmip-old")
    uses = (Operation.GET, uid), (Operation.ENCRYPT, uid, DATA)
    assert await kmip.attempt(*uses, (Operation.ADD_ATTRIBUTE, uid, attribute("x-a", "")), *uses) == [None] * 5
    assert await read_values(kmip, uid, "Cryptographic Usage Mask", "State") == [64, State.ACTIVE]


async def test_dates_take_effect_without_a_change_of_the_ledger(kmip, monkeypatch):
    uid = await kmip.create(date("Activation", 100), date("Process Start", 200), date("Protect Stop", 300))
    ending = await kmip.create(ACTIVE, date("Deactivation", 300))

    async def use(key, later_s, ciphertext=None):
        monkeypatch.setattr(versions, "time", SimpleNamespace(time=lambda: time.time() + later_s))
        return await (kmip.sdk.decrypt(key.value, ciphertext) if ciphertext else kmip.sdk.encrypt(key.value, b""))

    sealed = (await use(uid, 150)).ciphertext
    seen = [(await outcome(use(uid, at)), await outcome(use(uid, at, sealed))) for at in (50, 150, 250, 350)]
    early = "VERSION_STAGED"
    late = "VERSION_DISABLED"
    assert seen == [(early, early), ("OK", early), ("OK", "OK"), (late, "OK")]
    assert [await outcome(use(ending, at)) for at in (250, 350)] == ["OK", late]


async def test_sensitive_and_unextractable_keys_work_but_stay_in(kmip):
    sensitive = await kmip.create(ACTIVE, flag("Sensitive", True))
    locked = await kmip.create(ACTIVE)
    await kmip.call(Operation.MODIFY_ATTRIBUTE, locked, flag("Extractable", False))
    gets = (Operation.GET, sensitive), (Operation.GET, locked)
    assert await kmip.attempt(*gets, option=CONTINUE) == [Reason.SENSITIVE, Reason.NOT_EXTRACTABLE]
    assert await kmip.attempt(*gets, option=CONTINUE, version=(1, 2)) == [Reason.PERMISSION_DENIED] * 2
    assert not (await kmip.sdk.get_key(locked.value)).exportable
    for uid, always in ((sensitive, [True, False]), (locked, [False, False])):
        assert await read_values(kmip, uid, "Always Sensitive", "Never Extractable") == always
        await kmip.call(Operation.ENCRYPT, uid, DATA)


async def test_usage_limits_are_never_exceeded(kmip):
    limits = Item(Tag.USAGE_LIMITS_TOTAL, Type.LONG, 58), Item(Tag.USAGE_LIMITS_UNIT, Type.ENUMERATION, BYTES)
    uid = await kmip.create(ACTIVE, attribute("Usage Limits", limits, Type.STRUCTURE))
    assert await outcome(kmip.sdk.encrypt(uid.value, b"uncounted")) == "ALGORITHM_UNSUITABLE"
    results = await asyncio.gather(*(kmip.attempt((Operation.ENCRYPT, uid, DATA)) for _ in range(5)))
    assert (results.count([None]), results.count([Reason.PERMISSION_DENIED])) == (3, 2)
    steps = [(each, uid, count(n)) for n in (11, 10) for each in (Operation.CHECK, Operation.GET_USAGE_ALLOCATION)]
    results = await kmip.attempt(*steps, steps[-1], option=CONTINUE, version=V2)
    exceeded = Reason.USAGE_LIMIT_EXCEEDED
    assert results == [exceeded, exceeded, None, None, exceeded]


@pytest.mark.parametrize("whole_key", [True, False])
async def test_state_follows_disable_and_enable(kmip, whole_key):
    uid = await kmip.create(ACTIVE)
    await (kmip.sdk.disable_key(uid.value) if whole_key else kmip.sdk.disable_version(uid.value, 1))
    assert await read_values(kmip, uid, "State", "Digest") == [State.DEACTIVATED]
    refused = [(operation, uid) for operation in (Operation.GET, Operation.OBTAIN_LEASE, Operation.DESTROY)]
    assert await kmip.attempt(*refused, option=CONTINUE) == [Reason.PERMISSION_DENIED] * 3
    await (kmip.sdk.enable_key(uid.value) if whole_key else kmip.sdk.enable_version(uid.value, 1))
    assert await read_values(kmip, uid, "State") == [State.ACTIVE]
    assert await kmip.attempt(*refused[:2]) == [None, None]


async def test_refused_destroy_leaves_a_protected_object_usable(kmip):
    uid = await kmip.create()
    await kmip.sdk.update_key(uid.value, deletion_protection=True)
    results = await kmip.attempt((Operation.DESTROY, uid), (Operation.GET, uid), option=CONTINUE)
    assert results == [Reason.PERMISSION_DENIED, None]


async def test_compromised_object_is_served_only_by_get_and_is_destroyed_once(kmip):
    uid = await kmip.create(ACTIVE)
    sealed = await kmip.sdk.encrypt(uid.value, b"data")
    await kmip.call(Operation.REVOKE, uid, because(RevocationReason.SUPERSEDED))
    occurred = Item(Tag.COMPROMISE_OCCURRENCE_DATE, Type.TIME, 6)
    await kmip.call(Operation.REVOKE, uid, because(RevocationReason.CA_COMPROMISE), occurred)
    state, when, (code,) = await read_values(kmip, uid, "State", "Compromise Occurrence Date", "Revocation Reason")
    assert (state, when, code.value) == (State.COMPROMISED, 6, RevocationReason.CA_COMPROMISE)
    for _ in range(2):  # the first Get changes the ledger, which empties the cache of lookups
        await kmip.call(Operation.GET, uid)
    assert await outcome(kmip.sdk.decrypt(uid.value, sealed.ciphertext)) == "VERSION_COMPROMISED"
    destroy = Operation.DESTROY, uid
    results = await kmip.attempt(destroy, destroy, (Operation.GET, uid), option=CONTINUE)
    assert results == [None, Reason.PERMISSION_DENIED, Reason.ITEM_NOT_FOUND]
    assert await kmip.attempt(destroy, version=V2) == [Reason.OBJECT_DESTROYED]
    state, *dates = await read_values(kmip, uid, "State", "Deactivation Date", "Compromise Date", "Destroy Date")
    assert (state, dates) == (State.DESTROYED_COMPROMISED, [pytest.approx(time.time(), abs=60)] * 3)


async def test_lease_to_decrypt_does_not_let_the_sdk_encrypt(kmip):
    uid = await kmip.create(ACTIVE)
    await kmip.sdk.update_key(uid.value, allow_leases=True)
    sealed = await kmip.sdk.encrypt(uid.value, b"data")
    await kmip.call(Operation.ADD_ATTRIBUTE, uid, date("Protect Stop", -5))
    leased = kmip.sdk.leased_key(uid.value)
    assert (await leased.decrypt(sealed.ciphertext)).plaintext == b"data"
    assert await outcome(leased.encrypt(b"more")) == "VERSION_DISABLED"


async def test_object_that_a_lease_would_free_is_used_through_the_cluster(kmip):
    cases = [
        (date("Process Start", 3_600), "VERSION_STAGED"),
        (usage(Usage.ENCRYPT), "ALGORITHM_UNSUITABLE"),
        (date("Deactivation", 3_600), "OK"),
    ]
    for restriction, decryption in cases:
        uid = await kmip.create(ACTIVE, restriction)
        await kmip.sdk.update_key(uid.value, allow_leases=True)
        leased = kmip.sdk.leased_key(uid.value)
        assert await outcome(leased.decrypt((await leased.encrypt(b"data")).ciphertext)) == decryption


async def test_object_without_a_key_value_is_only_described(kmip):
    client = Session(kmip, version=(1, 4))
    place = {"key_value_location_value": "HSM 7", "key_value_location_type": Number(1)}
    block = {"key_format_type": KeyFormat.RAW, "cryptographic_algorithm": Algorithm.AES}
    uid = await client.add_key(block, cryptographic_length=128, key_value_location=place)
    await kmip.create()
    got = await client.call(Operation.GET, uid)
    assert (read(got, Tag.KEY_VALUE), read(got, Tag.CRYPTOGRAPHIC_LENGTH)) == (None, 128)
    assert await client.describe(uid, "Key Value Present", "Digest") == {"Key Value Present": False}
    assert await client.locate(key_value_present=False) == await client.locate(key_value_location=place) == [uid]
    assert (await client.fail(Operation.MAC, uid, data=b"data"))[0] is Reason.KEY_VALUE_NOT_PRESENT
    assert not (await kmip.sdk.get_key(uid)).exportable
