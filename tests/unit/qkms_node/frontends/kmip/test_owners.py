"""Clients whose policy has `own_keys` or a tenant's prefix do not meet each other's objects."""

import asyncio

import pytest

from protocols.kmip_node import attribute, creation, kmip_node, named
from qkms.pki.development import Identity
from qkms_client import Rule
from qkms_node.frontends.kmip.names import CONTINUE, Operation, Reason, Tag

pytestmark = pytest.mark.node

ONE, TWO = Identity("service", "one"), Identity("service", "two")


@pytest.fixture
async def kmip(tmp_path):
    async with kmip_node(tmp_path) as client:
        yield client


async def allow(kmip, rule, *callers):
    await kmip.sdk.create_policy("kmip", [rule])
    await kmip.sdk.create_role("kmip", principals=[each.uri for each in callers], policies=["kmip"])


async def create(kmip, caller):
    return (await kmip.call(*creation(named("master")), caller=caller)).get(Tag.UNIQUE_IDENTIFIER)


async def test_owners_share_a_name_but_no_object(kmip):
    await allow(kmip, Rule(("keys.*",), keys=("kmip-*",), own_keys=True), ONE, TWO)
    operators = await kmip.create(named("master"))
    first, second = await asyncio.gather(create(kmip, ONE), create(kmip, TWO))
    assert await kmip.attempt(creation(named("master")), caller=ONE) == [Reason.INVALID_FIELD]
    for fields in ([named("master")], []):
        assert [await kmip.locate(*fields, caller=each) for each in (ONE, TWO)] == [[first], [second]]
    assert not await kmip.locate(first, caller=TWO)
    assert (await kmip.locate(named("master")))[0] == operators, "a newer object of another owner comes later"
    attempts = [(each, first) for each in (Operation.GET, Operation.REKEY, Operation.ACTIVATE, Operation.DESTROY)]
    attempts.append((Operation.ADD_ATTRIBUTE, first, attribute("x-a", "")))
    assert await kmip.attempt(*attempts, caller=TWO, option=CONTINUE) == [Reason.PERMISSION_DENIED] * 5


async def test_rekey_by_an_operator_keeps_owner_and_tenant(kmip):
    await kmip.sdk.create_tenant("acme", principals=[ONE.uri])
    await allow(kmip, Rule(("keys.*",), keys=("acme.kmip-*",), own_keys=True), ONE)
    heir = (await kmip.call(Operation.REKEY, await create(kmip, ONE))).get(Tag.UNIQUE_IDENTIFIER)
    assert await kmip.locate(named("master"), caller=ONE) == [heir]
    await kmip.call(Operation.GET, heir, caller=ONE)
