"""Issuers at a real node, with both clients and the command line."""

import asyncio
import json
from contextlib import suppress
from datetime import timedelta
from itertools import combinations, product
from uuid import uuid4

import pytest

from foreign_keys.issuer_keys import KEYS, to_jwk, to_pem
from one_node.access_node import Line, all_of
from one_node.access_node import name as name
from one_node.access_node import operator as operator
from one_node.access_node import payments as payments
from one_node.access_node import server as server
from qkms.issuers.overlap import may_overlap
from qkms.v1 import policy_pb2 as pb
from qkms_client import AsyncClient
from qkms_client import errors as e
from qkms_node.access.claims import ClaimRefused, render_principal, require_claims
from qkms_node.api.convert.issuers import parse_edits, parse_settings
from qkms_node.errors import InvalidField

pytestmark = [pytest.mark.node, pytest.mark.slow]

SERVICES = "spiffe://qkms.dev/service/"
SETTINGS = {
    "url": "https://localhost:1",
    "audience": "qkms",
    "claims": {"repository": ["acme/*", "ours/*"], "ref": "main"},
    "principal": "spiffe://qkms.dev/service/ci/{repository}",
    "jwks": json.dumps(to_jwk("ES256") | {"kid": "first"}),
}


async def test_an_issuer_is_created_changed_and_deleted(operator, name):
    request_id = uuid4()
    made = await operator("create_issuer", name, request_id=request_id, **SETTINGS)
    assert (made.issuer_id, made.ttl) == (name, timedelta(hours=1))
    assert made.claims == {"repository": ("acme/*", "ours/*"), "ref": ("main",)}
    assert (await operator("create_issuer", name, request_id=request_id, **SETTINGS)).replayed
    with pytest.raises(e.IssuerExists):
        await operator("create_issuer", name, **SETTINGS)

    changed = await operator("update_issuer", made, jwks_url="https://localhost:1/keys", etag=made.etag)
    assert (changed.jwks, changed.jwks_url, changed.claims) == ("", "https://localhost:1/keys", made.claims)
    assert changed == await operator("get_issuer", name)
    with pytest.raises(e.EtagMismatch):
        await operator("delete_issuer", name, etag=made.etag)
    with pytest.raises(e.InvalidField, match="is empty"):
        await operator("update_issuer", name)
    await operator("delete_issuer", name)
    with pytest.raises(e.IssuerNotFound):
        await operator("update_issuer", name, revoke_logins=True)


async def test_a_list_has_all_pages(operator, name):
    names = [f"{name}-{number:02}" for number in range(17)]
    for each in names:
        await operator("create_issuer", each, **SETTINGS)
    listed = [each.issuer_id for each in await all_of(operator, "list_issuers")]
    assert [each for each in listed if each.startswith(name)] == names
    for each in names:
        await operator("delete_issuer", each)


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"principal": "spiffe://qkms.dev/node/{sub}"}, "principal: must begin with spiffe://qkms.dev/service/"),
        ({"audience": ""}, "audience"),
        ({"claims": {"sub": []}}, "patterns"),
        ({"ttl": timedelta(days=2)}, "maximum is 1 day"),
        ({"ttl": timedelta(0)}, "minimum"),
        ({"jwks": "{}"}, "has no key"),
        ({"jwks_url": "https://localhost:1/keys"}, "leave out jwks_url"),
        ({"jwks": None, "jwks_url": "http://localhost:1/keys"}, "https://"),
        ({"jwks": None, "jwks_url": "https://me:secret@localhost:1/"}, "without a user or password"),
        ({"jwks": None, "url": "kubernetes/serviceaccount"}, "for discovery"),
        ({"jwks": None, "ca": "ca.pem"}, "not a certificate"),
    ],
    ids=range(11),
)
async def test_bad_settings_change_nothing(operator, name, change, problem):
    with pytest.raises(e.InvalidField, match=problem):
        await operator("create_issuer", name, **SETTINGS | change)
    with pytest.raises(e.IssuerNotFound):
        await operator("get_issuer", name)


async def test_the_sdk_sends_neither_a_private_key_nor_empty_claims(operator, name):
    with pytest.raises(ValueError, match="private"):
        await operator("update_issuer", name, jwks=json.dumps(to_jwk("ES256", KEYS["ES256"])))
    with pytest.raises(ValueError, match="claims is empty"):
        await operator("update_issuer", name, claims={})


async def test_single_claims_are_added_and_removed(operator, name):
    made = await operator("create_issuer", name, **SETTINGS)
    edits = {
        "add_claims": {"environment": "prod", "ref": ["release"]},
        "remove_claims": {"repository": "ours/*", "ref": None},
        "ttl": timedelta(minutes=5),
        "request_id": uuid4(),
    }
    edited = await operator("update_issuer", name, **edits)
    assert edited.claims == {"repository": ("acme/*",), "ref": ("release",), "environment": ("prod",)}
    assert edited.ttl == timedelta(minutes=5)
    with pytest.raises(e.EtagMismatch):
        await operator("update_issuer", name, add_claims={"a": "b"}, etag=made.etag)
    later = await operator("update_issuer", name, remove_claims={"environment": None}, etag=edited.etag)
    again = await operator("update_issuer", name, **edits)
    assert (again, again.replayed, await operator("get_issuer", name)) == (edited, True, later)
    with pytest.raises(e.RequestIdReused):
        await operator("update_issuer", name, **edits | {"add_claims": {"environment": "test"}})
    await operator("delete_issuer", name)
    assert (await operator("update_issuer", name, **edits)).replayed


@pytest.mark.parametrize(
    ("edits", "error", "problem"),
    [
        ({"remove_claims": {"rfe": None}}, e.InvalidField, "does not require"),
        ({"remove_claims": {"repository": "acme/shop"}}, e.InvalidField, "its patterns are acme/"),
        ({"remove_claims": {"ref": "main"}}, e.InvalidField, "no pattern left"),
        ({"remove_claims": {"ref": None, "repository": None}}, e.InvalidField, "no claim would remain"),
        ({"add_claims": {f"c{n}": "x" for n in range(15)}}, e.InvalidField, "the limit is 16"),
        ({"add_claims": {"ref": [f"b{n}" for n in range(32)]}}, e.InvalidField, "1 to 32"),
        ({"add_claims": {"ref": "main "}}, e.InvalidField, "without spaces"),
        ({"remove_claims": {"ref": []}}, ValueError, "has no pattern"),
        ({"add_claims": {"a": "b"}, "claims": {"c": "d"}}, ValueError, "not both"),
    ],
    ids=range(9),
)
async def test_bad_edits_change_nothing(operator, name, edits, error, problem):
    made = await operator("create_issuer", name, **SETTINGS)
    with pytest.raises(error, match=problem):
        await operator("update_issuer", name, audience="other", **edits)
    await operator("delete_issuer", name, etag=made.etag)


def test_a_node_refuses_edits_that_it_would_have_to_ignore():
    edit = {"name": "a", "edit": {"add": ["b"]}}
    whole = {"name": "c", "patterns": ["d"]}
    for claims, problem in (([edit, whole], "cannot be combined"), ([{"name": "a", "edit": {}}], "is empty")):
        with pytest.raises(InvalidField, match=problem):
            parse_edits(pb.IssuerSettings(claims=claims))
    with pytest.raises(InvalidField, match="only for updates"):
        parse_settings(pb.IssuerSettings(claims=[edit | whole]), "qkms.dev")


async def test_concurrent_edits_are_all_kept(server, name):
    async with AsyncClient(server.profile("operator")) as client:
        await client.create_issuer(name, **SETTINGS)
        added = {f"c{number}": ("x",) for number in range(8)}
        await asyncio.gather(*(client.update_issuer(name, add_claims={each: "x"}) for each in added))
        assert (await client.get_issuer(name)).claims.items() > added.items()
        await client.delete_issuer(name)


async def test_the_sdk_refuses_claims_that_drop_a_restriction(operator, name):
    await operator("create_issuer", name, **SETTINGS)
    narrow = {"repository": "acme/shop", "ref": "main", "environment": "prod"}
    await operator("update_issuer", name, claims=narrow)
    with pytest.raises(e.InvalidField, match=r"no longer requires repository=acme/shop.*may_widen"):
        await operator("update_issuer", name, claims={"environment": "prod"})
    assert (await operator("get_issuer", name)).claims.keys() == narrow.keys()
    widened = await operator("update_issuer", name, claims={"environment": "prod"}, may_widen=True)
    assert list(widened.claims) == ["environment"]
    await operator("delete_issuer", name)


async def test_a_service_cannot_add_an_issuer(payments, name):
    with pytest.raises(e.PermissionDenied):
        await payments("create_issuer", name, **SETTINGS)
    with pytest.raises(e.PermissionDenied):
        await payments("update_issuer", name, add_claims={"a": "b"})


def test_the_command_line_manages_issuers(server, tmp_path, name):
    qkms = Line(server, tmp_path)
    keys = tmp_path / "sa.pub"
    keys.write_text(to_pem(KEYS["RS256"]), encoding="utf-8-sig")
    common = "--url", "joe", "--audience", "qkms", "--principal", "spiffe://qkms.dev/service/{sub}", "--yes"
    made = qkms("issuer", "create", name, *common, "--claim", "sub=a", "--claim", "sub=b=c", "--jwks", str(keys))
    assert "claim sub: a or b=c\n" in made.output
    assert "keys: RSA without kid\n" in made.output
    assert qkms("issuer", "update", name, "--ttl", "5m").exit_code == 0
    shown = json.loads(qkms("issuer", "get", name, "--json").stdout)
    assert (shown["ttl"], shown["claims"]) == (300, {"sub": ["a", "b=c"]})
    assert qkms("issuer", "update", name, "--claim", "sub").exit_code == 2
    assert qkms("issuer", "update", name, "--revoke-logins").exit_code == 0
    assert name in qkms("issuer", "list").output
    assert qkms("issuer", "delete", name).stdout == f"issuers/{name} deleted\n"


@pytest.mark.parametrize(("option", "effect"), [("--ca", "system's CAs"), ("--jwks", "discover at --url")])
def test_an_empty_option_that_trusts_more_is_refused(server, tmp_path, name, option, effect):
    qkms = Line(server, tmp_path)
    common = "--url", "https://127.0.0.1:1", "--audience", "qkms", "--claim", "sub=a"
    made = qkms("issuer", "create", name, *common, "--principal", f"{SERVICES}{name}/{{sub}}", option, "")
    assert made.exit_code == 2
    assert effect in made.stderr
    assert name not in qkms("issuer", "list").stdout


def test_a_script_creates_no_issuer_that_admits_strangers(server, tmp_path, name):
    qkms = Line(server, tmp_path)
    keys = tmp_path / "keys.json"
    keys.write_text(SETTINGS["jwks"])
    line = ["issuer", "create", name, "--url", "https://token.actions.githubusercontent.com", "--jwks", str(keys)]
    line += ["--audience", "qkms", "--claim", "event_name=push", "--principal", f"{SERVICES}{name}/{{repository}}"]
    refused = qkms(*line)
    assert refused.exit_code == 2
    assert "strangers may log in; give --claim repository_owner_id=YOUR_ID" in refused.stderr
    assert name not in qkms("issuer", "list").stdout
    assert qkms(*line, "--claim", "repository_owner_id=7").exit_code == 0
    assert qkms("issuer", "delete", name).exit_code == 0


def test_deleting_an_issuer_names_the_grants_and_tokens_of_its_principals(server, tmp_path, name):
    qkms = Line(server, tmp_path)
    held = f"{SERVICES}{name}/job"
    with server.client("operator") as client:
        client.create_issuer(name, **SETTINGS | {"principal": f"{SERVICES}{name}/{{repository}}"})
        client.create_key(name)
        grants = [
            client.create_grant(each, actions=["crypto.encrypt"], keys=[name], ttl=timedelta(hours=1)).name
            for each in (held, f"{SERVICES}other")
        ]
        client.create_token(held, ttl=timedelta(hours=1))
    warnings = qkms("issuer", "delete", name).stderr
    assert [each in warnings for each in (*grants, "qkms token revoke")] == [True, False, True]


def test_the_command_line_warns_of_shared_names_and_of_a_cluster_that_cannot_sign(server, tmp_path, name):
    qkms = Line(server, tmp_path)
    keys = tmp_path / "keys.json"
    keys.write_text(SETTINGS["jwks"])

    def create(suffix, url, template):
        common = "--audience", "qkms", "--claim", "sub=*", "--jwks", str(keys), "--url", url
        line = "issuer", "create", name + suffix, *common, "--principal", f"{SERVICES}{template}"
        if suffix in "bc":
            assert qkms(*line).exit_code == 2
        made = qkms(*line, *(["--yes"] if suffix in "bc" else []))
        assert made.exit_code == 0
        return made.stderr

    first = create("a", "one", f"{name}/{{sub}}")
    assert ("no node can sign" in first, "enrol.listen" in first, "with certificates" in first) == (
        True,
        True,
        False,
    )
    assert f"same principals as {name}a" in create("b", "one", f"{name}/{{sub}}"), "even on one platform"
    assert qkms("issuer", "list").stderr.count(f"{name}b can name the same principals as {name}a") == 1
    assert f"same principals as {name}b" in qkms("issuer", "get", name + "a").stderr
    assert f"{name}a, {name}b" in create("c", "two", f"{name}/prod/{{sub}}")
    assert f"{name}a" not in create("d", "two", f"{name}-2/{{sub}}")
    widened = qkms("issuer", "update", name + "d", "--principal", SERVICES + "{sub}", "--yes").stderr
    assert ("with certificates" in widened, f"{name}a" in widened) == (True, True)
    assert not qkms("issuer", "update", name + "d", "--ttl", "1m").stderr
    for suffix in "abcd":
        assert qkms("issuer", "delete", name + suffix).exit_code == 0


def test_explain_warns_that_a_login_is_refused_what_only_administrators_do(server, tmp_path, name):
    qkms = Line(server, tmp_path)
    keys = tmp_path / "keys.json"
    keys.write_text(SETTINGS["jwks"])
    job = f"{SERVICES}{name}/job"
    other = f"{SERVICES}{name}-other"
    common = "--url", "joe", "--audience", "qkms", "--claim", "sub=*", "--jwks", str(keys)
    qkms("issuer", "create", name, *common, "--principal", f"{SERVICES}{name}/{{sub}}")
    qkms("policy", "create", name, "--allow", "backup.save", "--allow", "crypto.random")
    qkms("role", "create", name, "--principal", job, "--principal", other, "--policy", name)

    def explain(principal, action):
        done = qkms("policy", "explain", principal, action)
        return done.exit_code, f"logs in through issuers/{name}" in done.stderr

    assert explain(job, "backup.save") == (0, True)
    assert explain(job, "crypto.random") == explain(other, "backup.save") == (0, False)
    assert explain(job, "root.rotate") == (3, False)
    assert qkms("issuer", "delete", name).exit_code == 0


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ("a/{x}", "a/b/{y}", True),
        ("a/{x}", "ab/{x}", False),
        ("{x}/prod", "{x}/test", False),
        ("a/{x}", "{y}/b", True),
        ("a/b", "a/{/x/*}", True),
        ("a", "a/{x}", False),
        ("a", "a", True),
        ("a", "ab", False),
    ],
)
def test_templates_overlap_if_some_claims_give_the_same_name(first, second, expected):
    assert may_overlap(first, second) == may_overlap(second, first) == expected


def test_overlap_agrees_with_the_principals_that_nodes_give():
    values = [
        "a",
        "b",
        "ab",
        "aa",
        "ba",
        "a/a",
        "a/b",
        "b/a",
        "b/b",
        "ab/a",
        "ab/b",
        "a b",
        "a/a/b",
        "a/a/a",
        "a/b/b",
    ]
    templates = ["{x}", "a/{x}", "{x}/b", "{x}/{y}", "a{x}", "a/b"]
    required = [{"x": ("*",)}, {"x": ("a",)}, {"x": ("b", "a b")}, {"x": ("a/b",)}, {"x": ("a*",), "y": ("a",)}]

    def list_principals(template, claims):
        for x, y in product([*values, "a%20b", "aa b", "aa/b", "aa/a", "aa/b/a"], values):
            with suppress(ClaimRefused):
                require_claims(claims, {"x": x, "y": y})
                yield render_principal(template, {"x": x, "y": y})

    issuers = [(*each, set(list_principals(*each))) for each in product(templates, required)]
    for (one, claims, names), (other, other_claims, other_names) in combinations(issuers, 2):
        assert may_overlap(one, other, claims, other_claims) or not names & other_names
    assert not may_overlap("{x}/{y}", "{x}/{y}", {"x": ["shop"]}, {"x": ["pay", "shop-*"]})
    assert not may_overlap("{x}", "{x}", {"x": ["acme/*"]}, {"x": ["ours/*"]})
    assert not may_overlap("{x}/a/{y}", "b/c/a/d")
