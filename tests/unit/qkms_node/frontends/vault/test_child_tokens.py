"""`auth/token/create` and the paths that name another token: a child never has more than its parent."""

import hashlib
from datetime import timedelta

import pytest
from msgspec import UNSET

from ledgers.ledger_world import request, seeded
from one_node.local_node import ALICE, BOB
from protocols.frontend_node import frontend_node
from qkms_client import CertificateSelector
from qkms_client import Rule as PolicyRule
from qkms_node.config.sections import Rule
from qkms_node.ledger import commands as c
from qkms_node.ledger.access import tokens
from qkms_node.ledger.access.records import TokenOptions
from qkms_node.ledger.members.cluster_version import INTEGRATIONS, required_version
from qkms_node.service.restore.replay.credentials import CredentialReplay
from qkms_node.service.restore.replay.records import Mutation

pytestmark = [pytest.mark.node, pytest.mark.slow]

RULES = (
    Rule(principals=(ALICE.uri,), actions=("*",), keys=("*",)),
    Rule(principals=(BOB.uri,), actions=("crypto.random",)),
)
TERRAFORM = {
    "ttl": "1200s",
    "explicit_max_ttl": "1200s",
    "display_name": "terraform",
    "num_uses": 0,
    "renewable": False,
    "type": "",
    "entity_alias": "",
}


class Vault:
    """Calls without a certificate. `parent`: a token of BOB for an hour."""

    def __init__(self, front):
        self.front = front
        self.parent = front.token

    async def post(self, verb, by, **body):
        url = self.front.url("vault", f"v1/auth/token/{verb}")
        return await self.front.plain.post(url, headers={"X-Vault-Token": by}, json=body)

    async def create(self, by, **body):
        response = await self.post("create", by, **body)
        assert response.status_code == 200, response.text
        return response.json()["auth"]

    async def is_valid(self, token):
        return (await self.post("lookup-self", token)).is_success

    async def count(self):
        return len([token async for token in self.front.admin.list_tokens()])


@pytest.fixture
async def vault(tmp_path):
    async with frontend_node(tmp_path, RULES) as front:
        yield Vault(front)


async def test_terraform_gets_the_token_that_it_asks_for(vault):
    auth = await vault.create(vault.parent, **TERRAFORM, meta={"run": "7"})
    assert (auth["lease_duration"], auth["renewable"], auth["orphan"]) == (
        pytest.approx(1200, abs=10),
        False,
        False,
    )
    found = (await vault.post("lookup-self", auth["client_token"])).json()["data"]
    assert (found["display_name"], found["explicit_max_ttl"]) == ("token-terraform", 1200)
    assert found["meta"] == {"run": "7", "principal": BOB.uri}
    assert "not renewable" in (await vault.post("renew-self", auth["client_token"])).text
    [child] = [token async for token in vault.front.admin.list_tokens() if token.parent]
    assert child.parent == f"tokens/{hashlib.sha256(vault.parent.encode()).hexdigest()[:32]}"


@pytest.mark.parametrize(
    ("verb", "body", "status"),
    [
        ("create-orphan", {}, 403),
        ("create", {"no_parent": True}, 403),
        ("create", {"policies": ["default", "root"]}, 400),
        ("create", {"no_default_policy": True}, 400),
        ("create", {"num_uses": 1}, 400),
        ("create", {"id": "chosen"}, 400),
        ("create", {"type": "batch"}, 400),
        ("create", {"ttl": "-1h"}, 400),
        ("create", {"meta": {"principal": ALICE.uri}}, 400),
        ("create", {"meta": {"a": "x" * 512}}, 400),
        ("create/role", {}, 404),
    ],
)
async def test_request_that_cannot_be_honoured_creates_nothing(vault, verb, body, status):
    assert (await vault.post(verb, vault.parent, **body)).status_code == status
    assert await vault.count() == 1


async def test_child_never_outlives_its_parent(vault):
    response = (await vault.post("create", vault.parent, period="24h")).json()
    child = response["auth"]["client_token"]
    assert response["auth"]["lease_duration"] <= 3600
    assert "capped" in response["warnings"][0]
    await vault.post("renew-self", vault.parent, increment="10m")
    renewed = (await vault.post("renew-self", child)).json()
    assert renewed["auth"]["lease_duration"] <= 600
    assert "parent" in renewed["warnings"][0]
    grandchild = (await vault.create(child))["client_token"]
    await vault.post("revoke-self", vault.parent)
    assert [await vault.is_valid(child), await vault.is_valid(grandchild), await vault.count()] == [
        False,
        False,
        0,
    ]


@pytest.mark.parametrize("verb", ["create", "create-orphan"])
async def test_tokens_end_with_the_certificate_that_they_descend_from(vault, verb):
    login = (await vault.front.vault(f"auth/token/{verb}", ttl="2h")).json()["auth"]
    assert (login["orphan"], login["lease_duration"] > 3600) == (True, True)
    child = (await vault.create(login["client_token"]))["client_token"]
    await vault.front.admin.revoke_certificates(CertificateSelector(principal=BOB.uri), force=True)
    assert not await vault.is_valid(child)


async def test_an_issued_token_and_its_child_end_with_their_principal(vault):
    child = (await vault.create(vault.parent))["client_token"]
    done = await vault.front.admin.revoke_certificates(CertificateSelector(principal=BOB.uri), force=True)
    assert [await vault.is_valid(vault.parent), await vault.is_valid(child)] == [False, False]
    assert not [name for name in done.impact.leftovers if name.startswith("tokens/")]


async def test_principal_that_may_not_log_in_gets_no_child(vault):
    await vault.front.admin.create_policy("no", [PolicyRule(("auth.login",), allow=False)])
    await vault.front.admin.create_role("no", principals=[BOB.uri], policies=["no"])
    assert (await vault.post("create", vault.parent)).status_code == 403


@pytest.mark.parametrize("verb", ["lookup", "renew", "revoke"])
async def test_accessor_reaches_descendants_and_others_only_with_permission(vault, verb):
    admin = (await vault.front.admin.create_token(ALICE.uri, ttl=timedelta(hours=1))).token
    first, second, third, fourth = [await vault.create(vault.parent) for _ in range(4)]
    parent = (await vault.post("lookup-self", vault.parent)).json()["data"]

    async def attempt(by, target):
        response = await vault.post(f"{verb}-accessor", by, accessor=target["accessor"])
        assert "qkms." not in response.text.replace("qkms.dev", "")
        return response.is_success

    assert not await attempt(first["client_token"], parent)
    assert not await attempt(first["client_token"], second)
    assert await attempt(vault.parent, second)
    assert await attempt(admin, third)
    assert (await vault.post(verb, first["client_token"], token=fourth["client_token"])).is_success


async def test_unknown_tokens_are_answered_as_by_vault(vault):
    for verb, body, status, text in (
        ("lookup", {"token": "x"}, 403, "bad token"),
        ("renew", {"token": "x"}, 400, "not found"),
        ("revoke", {"token": "x"}, 204, ""),
        ("revoke", {}, 400, "missing"),
        ("lookup-accessor", {"accessor": vault.parent}, 400, "invalid accessor"),
        ("revoke-accessor", {"accessor": "0" * 32}, 200, "No token found"),
    ):
        response = await vault.post(verb, vault.parent, **body)
        assert (response.status_code, text in response.text) == (status, True), verb
    assert vault.parent not in str(vault.front.records())
    [error] = (await vault.post("lookup-self", "qkms.unknown")).json()["errors"]
    assert error.startswith("permission denied: invalid token")


def create(world, name, parent="", ttl_ms=60_000, by="bob"):
    options = TokenOptions(parent) if parent else UNSET
    return world.do(c.CreateToken(request(principal=by), name, by, ttl_ms, options=options))


@pytest.fixture
def world():
    world = seeded()
    world.do(c.RaiseVersion(INTEGRATIONS))
    create(world, "0")
    return world


def test_ledger_limits_who_has_a_child_and_how_deep(world):
    assert required_version(c.CreateToken(request(), "1", "bob", 1, options=TokenOptions())) == INTEGRATIONS
    assert create(world, "x", "0", by="carol").code == "PERMISSION_DENIED"
    assert create(world, "x", "missing").code == "TOKEN_NOT_FOUND"
    codes = [create(world, str(n + 1), str(n)).code for n in range(tokens.MAX_ANCESTORS + 1)]
    assert codes == [""] * tokens.MAX_ANCESTORS + ["INVALID_FIELD"]


def test_child_ends_when_a_renewal_shortens_its_parent(world):
    child = create(world, "1", "0").token
    parent = world.do(c.RenewToken(request(), "0", 1_000)).token
    assert not tokens.is_live(world.state, child, parent.expire_ms)
    world.do(c.AdvanceTime(), later_ms=1_000)
    assert not world.state.tokens


def test_later_token_with_the_id_of_the_parent_revives_no_child(world):
    child = create(world, "1", "0").token
    del world.state.tokens["0"]
    create(world, "0")
    assert not tokens.is_live(world.state, child, world.time_ms)


def test_restore_replays_a_revocation_for_the_descendants_too(world):
    create(world, "1", "0")
    create(world, "2", "1")
    replay = CredentialReplay(world.state, world.time_ms)
    replay.apply(Mutation(1, world.time_ms, "bob", "revoke_token", "tokens/1"))
    assert list(world.state.tokens) == ["0"]


def test_eviction_spares_the_parent_of_the_new_token(world, monkeypatch):
    monkeypatch.setattr(tokens, "MAX_TOKENS_OF_ONE", 2)
    for name in "12":
        create(world, name, "0")
    assert sorted(world.state.tokens) == ["0", "2"]
