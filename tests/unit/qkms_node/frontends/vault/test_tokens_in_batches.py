"""A token that ends stops the batch that it has started."""

from datetime import timedelta

import pytest

from local_node import ALICE, BOB
from qkms_client import CertificateSelector, Rule
from qkms_node.api.pipeline import Pipeline
from vault_node import vault_node

pytestmark = [pytest.mark.node, pytest.mark.slow]

ITEMS = [{"plaintext": "eA=="}] * 5


async def issue(vault):
    issued = await vault.sdk.create_token(ALICE.uri, ttl=timedelta(hours=1))
    return issued.token, lambda: vault.sdk.revoke_token(issued.record)


async def issue_child(vault):
    parent, revoke = await issue(vault)
    return (await vault.post("auth/token/create", parent)).json()["auth"]["client_token"], revoke


async def log_in(vault):
    await vault.sdk.create_policy("bob", [Rule(("crypto.encrypt",))])
    await vault.sdk.create_role("bob", principals=[BOB.uri], policies=["bob"])
    token = (await vault.log_in())["client_token"]
    return token, lambda: vault.sdk.revoke_certificates(CertificateSelector(principal=BOB.uri))


@pytest.mark.parametrize("make_token", [issue, issue_child, log_in])
async def test_a_revocation_refuses_the_remaining_items(tmp_path, monkeypatch, make_token):
    async with vault_node(tmp_path) as vault:
        await vault.sdk.create_key("payments")
        token, revoke = await make_token(vault)
        assert (await vault.post("transit/encrypt/payments", token, batch_input=ITEMS)).status_code == 200
        submit = Pipeline._submit_items

        async def revoke_midway(pipeline, calls, done):
            await submit(pipeline, calls[:2], done)
            await revoke()
            await submit(pipeline, calls[2:], done)

        monkeypatch.setattr(Pipeline, "_submit_items", revoke_midway)
        response = await vault.post("transit/encrypt/payments", token, batch_input=ITEMS)
        results = response.json()["data"]["batch_results"]
        assert [bool(result.get("ciphertext")) for result in results] == [True] * 2 + [False] * 3
        assert all("invalid token" in result["error"] for result in results[2:])
