"""A tenant's rules for keys hold for the SDK, Vault's API, KMIP and imports."""

from datetime import timedelta

import pytest

from protocols.frontend_node import frontend_node
from protocols.kmip_node import creation, kmip_node, named
from protocols.vault_backups import make_backup
from qkms.pki.development import Identity
from qkms_client import Rule, errors
from qkms_node.frontends.kmip.names import Reason

pytestmark = pytest.mark.node

YEAR = timedelta(days=365)
OWNER = {"owner": "x"}


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        yield started


async def post(node, path, status, **body):
    response = await node.vault(f"transit/{path}", **body)
    assert response.status_code == status, response.text
    return response.text


async def test_the_sdk_can_neither_create_nor_change_a_key_against_the_rules(node):
    kms = node.admin
    await kms.create_tenant("pay", max_rotation_period=YEAR, required_labels=["owner"])
    for settings in (
        {"rotation_period": YEAR},
        {"labels": {"owner": ""}, "rotation_period": YEAR},
        {"labels": OWNER},
        {"labels": OWNER, "rotation_period": 2 * YEAR},
    ):
        with pytest.raises(errors.InvalidField, match="tenants/pay requires"):
            await kms.create_key("pay.a", **settings)
    with pytest.raises(errors.InvalidField, match=r"must not rotate.*a name outside the tenant"):
        await kms.create_key("pay.a", algorithm="HMAC_SHA256", labels=OWNER, skip_initial_version=True)
    key = await kms.create_key("pay.a", labels=OWNER, rotation_period=YEAR)
    assert key.rotation_period == YEAR
    assert key.next_rotation_time == key.primary_time + YEAR
    for changes in (
        {"labels": {"team": "y"}},
        {"remove_labels": ["owner"]},
        {"add_labels": {"owner": ""}},
        {"add_labels": {"owner": " "}},
        {"rotation_period": timedelta()},
        {"rotation_period": 2 * YEAR},
    ):
        with pytest.raises(errors.InvalidField, match="tenants/pay requires"):
            await kms.update_key(key, **changes)
    assert (await kms.create_key("payroll")).rotation_period is None


async def test_no_label_turns_a_key_into_a_kmip_object_that_never_rotates(node):
    await node.admin.create_tenant("pay", max_rotation_period=YEAR)
    with pytest.raises(errors.InvalidField, match="a KMIP object"):
        await node.admin.create_key("pay.kmip-a", labels={"kmip": "object"}, rotation_period=YEAR)
    await node.admin.create_key("pay.other", labels={"kmip": "object"}, rotation_period=YEAR)
    await node.admin.create_key("pay.kmip-a", rotation_period=YEAR)
    with pytest.raises(errors.InvalidField, match="tenants/pay requires"):
        await node.admin.update_key("pay.kmip-a", add_labels={"kmip": "object"})


async def test_an_older_key_is_listed_stays_usable_and_is_corrected_in_steps(node):
    kms = node.admin
    await kms.create_key("pay.old")
    await kms.create_key("pay.good", labels=OWNER, rotation_period=YEAR)
    await kms.create_tenant("pay", max_rotation_period=YEAR, required_labels=["owner"])
    [key] = [each async for each in kms.list_keys(tenant="pay", breaks_rules=True)]
    assert key.broken_rules == ("lacks the label owner", "does not rotate")
    await kms.rotate_key(key)
    await kms.update_key(key, deletion_protection=True)
    await post(node, "encrypt/pay.old", 200, plaintext="eA==")
    await post(node, "keys/pay.old", 200)
    await kms.update_key(key, add_labels=OWNER)
    assert (await kms.get_key(key)).broken_rules == ("does not rotate",)
    await kms.update_key(key, rotation_period=YEAR)
    assert (await kms.get_key(key)).broken_rules == ()


async def test_vaults_api_must_name_a_period_and_cannot_leave_it(node):
    await node.admin.create_tenant("pay", max_rotation_period=YEAR)
    assert "tenants/pay requires" in await post(node, "keys/pay.a", 400)
    assert "tenants/pay requires" in await post(node, "encrypt/pay.b", 400, plaintext="eA==")
    await post(node, "keys/pay.a", 200, exportable=True, allow_plaintext_backup=True, auto_rotate_period="365d")
    await post(
        node,
        "restore/pay.c",
        204,
        backup=(await node.vault("transit/backup/pay.a", "GET")).json()["data"]["backup"],
    )
    assert [key.rotation_period async for key in node.admin.list_keys()] == [YEAR] * 2
    for path, period in (("keys/pay.d", "400d"), ("keys/pay.a/config", "400d"), ("keys/pay.a/config", 0)):
        assert "tenants/pay requires" in await post(node, path, 400, auto_rotate_period=period)


async def test_a_key_from_vault_is_not_rotated_unasked(node):
    await node.admin.create_tenant("pay", max_rotation_period=YEAR)
    assert "tenants/pay requires" in await post(node, "restore/pay.a", 400, backup=make_backup(2))
    with pytest.raises(errors.InvalidField, match="tenants/pay requires"):
        await node.admin.import_vault_backup("pay.a", make_backup(2))


async def test_no_protocol_without_labels_creates_or_replaces_a_key(node):
    await node.admin.import_vault_backup("pay.old", make_backup(2))
    await node.admin.create_tenant("pay", required_labels=["owner"])
    for path, body in (
        ("keys/pay.a", {}),
        ("encrypt/pay.a", {"plaintext": "eA=="}),
        ("restore/pay.a", {"backup": make_backup(2)}),
        ("restore/pay.old", {"backup": make_backup(2), "force": True}),
    ):
        assert "would lack the label owner" in await post(node, path, 400, **body)
    with pytest.raises(errors.InvalidField, match="would lack the label owner"):
        await node.admin.import_vault_backup("pay.a", make_backup(2))
    assert (await node.admin.import_vault_backup("pay.old", make_backup(3))).key.primary_version == 3
    assert [key.key_id async for key in node.admin.list_keys()] == ["pay.old"]


@pytest.mark.parametrize("rule", [{"max_rotation_period": YEAR}, {"required_labels": ["owner"]}])
async def test_kmip_creates_no_object_against_a_rule(tmp_path, rule):
    caller = Identity("service", "one")
    async with kmip_node(tmp_path) as kmip:
        await kmip.sdk.create_tenant("pay", principals=[caller.uri], **rule)
        await kmip.sdk.create_policy("kmip", [Rule(("keys.*",), keys=("pay.*",))])
        await kmip.sdk.create_role("kmip", principals=[caller.uri], policies=["kmip"])
        assert await kmip.attempt(creation(named("master")), caller=caller) == [Reason.INVALID_FIELD]
        await kmip.sdk.update_tenant(
            "pay", principals=[caller.uri], max_rotation_period=timedelta(), required_labels=[]
        )
        await kmip.call(*creation(named("master")), caller=caller)
