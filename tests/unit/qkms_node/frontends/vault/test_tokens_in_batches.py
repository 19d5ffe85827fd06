"""A token that ends stops the batch that it has started; one that is renewed does not."""

import asyncio
import time
from datetime import timedelta
from itertools import count
from types import SimpleNamespace

import pytest

from one_node.local_node import ALICE, BOB
from protocols.vault_node import vault_node
from qkms_client import CertificateSelector, Rule
from qkms_node.api import batch
from qkms_node.api.turns import Turns
from qkms_node.service.access.tokens import Tokens

pytestmark = [pytest.mark.node, pytest.mark.slow]

ITEMS = [{"plaintext": "eA=="}] * 5
PARTIAL = {"batch_input": ITEMS, "partial_failure_response_code": 200}


async def issue(vault):
    issued = await vault.sdk.create_token(ALICE.uri, ttl=timedelta(hours=1))
    return issued.token, lambda: vault.sdk.revoke_token(issued.record)


async def issue_child(vault):
    parent, revoke = await issue(vault)
    return (await vault.post("auth/token/create", parent)).json()["auth"]["client_token"], revoke


async def log_in(vault):
    await vault.sdk.create_policy("bob", [Rule(("crypto.encrypt",), keys=("*",))])
    await vault.sdk.create_role("bob", principals=[BOB.uri], policies=["bob"])
    token = (await vault.log_in())["client_token"]
    return token, lambda: vault.sdk.revoke_certificates(CertificateSelector(principal=BOB.uri))


def after_two_items(monkeypatch, change):
    """A batch suspends after each item, and the second time awaits `change`."""
    pauses = count(1)

    async def pause(_):
        if next(pauses) == 2:
            await change()

    monkeypatch.setattr(Turns, "is_over", lambda _: True)
    monkeypatch.setattr(batch, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": pause}))


@pytest.mark.parametrize("make_token", [issue, issue_child, log_in])
async def test_a_revocation_refuses_the_remaining_items(tmp_path, monkeypatch, make_token):
    async with vault_node(tmp_path) as vault:
        await vault.sdk.create_key("payments")
        token, revoke = await make_token(vault)
        assert (await vault.post("transit/encrypt/payments", token, batch_input=ITEMS)).status_code == 200
        after_two_items(monkeypatch, revoke)
        now_ms = time.time_ns() // 1_000_000  # also within one millisecond
        monkeypatch.setattr(Tokens, "_now_ms", property(lambda _: lambda: now_ms), raising=False)
        response = await vault.post("transit/encrypt/payments", token, **PARTIAL)
        results = response.json()["data"]["batch_results"]
        assert [bool(result.get("ciphertext")) for result in results] == [True] * 2 + [False] * 3
        assert all("invalid token" in result["error"] for result in results[2:])


@pytest.mark.parametrize(("path", "field"), [("encrypt", "plaintext"), ("hmac", "input")])
async def test_by_default_the_whole_batch_is_then_refused_like_a_single_call(tmp_path, monkeypatch, path, field):
    async with vault_node(tmp_path) as vault:
        token, revoke = await issue(vault)
        assert (await vault.post("transit/keys/payments", token)).status_code == 200
        after_two_items(monkeypatch, revoke)
        response = await vault.post(f"transit/{path}/payments", token, batch_input=[{field: "eA=="}] * 5)
        assert (response.status_code, list(response.json())) == (403, ["errors"])
        assert "permission denied: invalid token" in response.text
        assert "ended during this request" in response.text


@pytest.mark.parametrize("is_renewed", [True, False])
async def test_a_batch_outlasts_the_first_expiry_only_after_a_renewal(tmp_path, monkeypatch, is_renewed):
    async with vault_node(tmp_path) as vault:
        await vault.sdk.create_key("payments")
        token, _ = await issue(vault)
        await vault.post("auth/token/renew-self", token, increment="30s")
        now = time.time

        async def pass_the_expiry():
            if is_renewed:
                await vault.post("auth/token/renew-self", token)
            monkeypatch.setattr(time, "time", lambda: now() + 31)
            monkeypatch.setattr(time, "time_ns", lambda: int(time.time() * 1e9))

        after_two_items(monkeypatch, pass_the_expiry)
        response = await vault.post("transit/encrypt/payments", token, **PARTIAL)
        results = response.json()["data"]["batch_results"]
        assert [bool(result.get("ciphertext")) for result in results] == [True] * 2 + [is_renewed] * 3
