"""An approver reads the whole effect of a request, including what its fields leave unsaid."""

from datetime import timedelta

import pytest

from one_node.local_node import ALICE, local_node
from qkms.v1 import cluster_pb2, crypto_pb2, key_pb2, policy_pb2
from qkms_client import AsyncClient, Rule
from qkms_node.api.approvals import consequences, description

pytestmark = pytest.mark.node
SHOP = "spiffe://qkms.dev/service/shop"


@pytest.fixture
async def node(tmp_path):
    async with local_node(tmp_path) as node, AsyncClient(node.profile(ALICE)) as node.kms:
        await node.node.wait_root()
        yield node


def show(node, request):
    with node.node.base.store.view() as state:
        return "\n".join(consequences.list_consequences(state, node.config, request))


async def test_a_token_shows_its_real_end(node):
    assert "NO END" in show(node, policy_pb2.CreateTokenRequest(ttl={"seconds": 40}))
    limited = policy_pb2.CreateTokenRequest(ttl={"seconds": 40}, max_ttl={"seconds": 7_200})
    assert "ends after 2 hours" in show(node, limited)
    await node.kms.create_token(SHOP, ttl=timedelta(hours=1))
    [token] = [each async for each in node.kms.list_tokens()]
    assert f'"{SHOP}"\nthe token has NO END' in show(node, policy_pb2.RenewTokenRequest(name=token.name))


async def test_a_change_of_access_shows_what_it_adds_and_removes(node, monkeypatch):
    await node.kms.create_policy("p", [Rule(("keys.get",), ("a",)), Rule(("keys.enable",), ("a",), allow=False)])
    await node.kms.create_role("r", principals=[SHOP], policies=["p"])
    rules = [
        {"effect": "ALLOW", "actions": ["keys.get", "keys.export"], "keys": ["a"]},
        {
            "effect": "ALLOW",
            "actions": ["crypto.decrypt"],
            "keys": ["*"],
            "context_keys": ["x\ny"],
            "grades": ["PQC"],
        },
    ]
    assert show(node, policy_pb2.UpdatePolicyRequest(name="policies/p", rules=rules)).splitlines() == [
        'this REMOVES: deny "keys.enable" on "a"',
        'this ADDS: allow "keys.export" on "a"',
        r'this ADDS: allow "crypto.decrypt" on ALL KEYS; only with the context "x\ny"; only with the grade PQC',
        f'roles give this policy to "{SHOP}"',
    ]
    joining = policy_pb2.UpdateRoleRequest(name="roles/r", principals=[SHOP, "eve"], policies=["policies/p"])
    assert show(node, joining).splitlines() == [
        'this ADDS for "eve": allow "keys.get" on "a"',
        'this ADDS for "eve": deny "keys.enable" on "a"',
    ]
    assert f'REMOVES from "{SHOP}": deny' in show(node, policy_pb2.DeleteRoleRequest(name="roles/r"))
    monkeypatch.setattr(consequences, "MAX_BYTES", 50)
    assert "NOT SHOWN" in show(node, joining)


async def test_defaults_replaced_values_and_hidden_parts_are_named(node):
    await node.kms.create_key("k", required_context=["tenant"])
    await node.kms.create_tenant("t", max_keys=3)
    update = key_pb2.UpdateKeyRequest(key={"name": "keys/k"}, update_mask={"paths": ["required_context"]})
    for request, expected in (
        (update, 'at present, required_context[0]: "tenant"'),
        (policy_pb2.UpdateTenantRequest(name="tenants/t"), "at present, max_keys: 3"),
        (key_pb2.DestroyVersionRequest(), "erased after 1 day"),
        (key_pb2.DestroyVersionRequest(grace={}), "erased AT ONCE"),
        (key_pb2.ImportKeyRequest(), "EXPORTABLE"),
        (cluster_pb2.RestoreBackupRequest(prepared=True), "NOT SHOWN"),
    ):
        assert expected in show(node, request)


def test_a_digest_is_shown_itself():
    assert list(description.list_fields(crypto_pb2.SignRequest(digest=b"\xab" * 32))) == [f"digest: {'ab' * 32}"]
