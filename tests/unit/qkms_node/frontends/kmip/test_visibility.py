"""What the SDK, the `qkms` command and the console learn about the keys of each protocol."""

from dataclasses import astuple

import pytest

from protocols.frontend_node import frontend_node
from protocols.kmip_node import attribute
from protocols.kmip_objects import ACTIVE, because, flag, usage
from qkms_client import KeyState, KmipState
from qkms_client.console.keys.changes import of_key
from qkms_client.descriptions.keys import list_facts
from qkms_node.frontends.kmip.enumerations import RevocationReason
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type
from qkms_node.ledger.kmip.labels import OWNED
from qkms_node.ledger.kmip.records import Usage

pytestmark = [pytest.mark.node, pytest.mark.slow]


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        yield started


async def test_a_listing_has_the_protection_of_every_kind_of_key(node):
    await node.admin.create_key("a", algorithm="ED25519", deletion_protection=True)
    await node.transit("keys/b", derived=True, convergent_encryption=True)
    await node.kmip.create(flag("Sensitive", True))
    keys = [key async for key in node.admin.list_keys()]
    assert [" ".join(map(str, astuple(key.protection))) for key in keys] == [
        "LOCKED FREE NEVER UNSPECIFIED",
        "GUARDED FREE CAN_BE_ENABLED DETERMINISTIC",
        "OPEN FIXED WRAPPED_ONLY RANDOMIZED",
    ]
    assert [key.kmip and key.kmip.state for key in keys] == [None, None, KmipState.PRE_ACTIVE]
    assert ["Rotate" in {change.label for change in of_key(node.admin, key, ())} for key in keys] == [
        True,
        True,
        False,
    ]


async def test_an_object_shows_its_restrictions_and_its_state_until_it_is_destroyed(node):
    limits = Item(Tag.USAGE_LIMITS_TOTAL, Type.LONG, 58), Item(Tag.USAGE_LIMITS_UNIT, Type.ENUMERATION, 1)
    uid = await node.kmip.create(
        ACTIVE,
        usage(Usage.ENCRYPT | Usage.WRAP_KEY),
        attribute("Usage Limits", limits, Type.STRUCTURE),
        attribute("Protect Stop Date", 2**62, Type.TIME),
        flag("Extractable", False),
    )
    facts = list_facts(await node.admin.get_key(uid.value))
    expected = {"KMIP usage": "encrypt, wrap key", "KMIP usage limit": "58 bytes left", "KMIP extractable": "no"}
    assert facts.items() >= {"state": "ACTIVE", "export": "never", **expected}.items()
    assert facts["KMIP protect stop"].year == 9999

    facts = list_facts(await node.admin.disable_key(uid.value))
    assert (facts["state"], facts["KMIP state"]) == ("DISABLED", "DEACTIVATED")
    await node.admin.enable_key(uid.value)
    await node.kmip.call(Operation.REVOKE, uid, because(RevocationReason.SUPERSEDED))
    await node.kmip.call(Operation.DESTROY, uid)
    key = await node.admin.get_key(uid.value)
    assert (key.state, list_facts(key)["state"]) == (KeyState.ENABLED, "DESTROYED")


async def test_an_object_with_damaged_labels_is_still_shown(node):
    key = await node.admin.create_key("kmip-old", labels={**OWNED, "kmip-metadata-0": "-"})
    assert (key.kmip.state, key.kmip.usage) == (KmipState.PRE_ACTIVE, ("UNRESTRICTED",))
