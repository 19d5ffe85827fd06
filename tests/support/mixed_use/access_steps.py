"""Steps that change policies, roles, grants, tokens, issuers and revocations."""

import json
from datetime import timedelta
from functools import partial
from math import inf

import jwt
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from mixed_use.access import Grant, Logins, Token, is_valid
from mixed_use.keys import AES
from mixed_use.walk import DENIED, ERASING_MS, SERVICES, StepOver, step
from qkms_client import CertificateSelector, Rule

ANN, BOB = (identity.uri for identity in SERVICES)
POD = "spiffe://qkms.dev/service/pod"
PLATFORM = Ed25519PrivateKey.from_private_bytes(bytes(32))
LOGIN_MS = 600_000
HOUR_MS = 3_600_000
ACTIONS = ("keys.*", "crypto.*", "crypto.encrypt", "crypto.decrypt", "keys.rotate", "keys.update", "keys.destroy")
WIDE = Rule(("keys.*", "crypto.*", "grants.create"), keys=("*",))


def draw_rule(walk):
    keys = (walk.pick(("*", "*", "app.*", "pay.*", "team:*", "*1", "kmip-*", *walk.keys)),)
    match walk.pick(("wide", "wide", "allow", "deny", "own", "context")):
        case "wide":
            return Rule(WIDE.actions, keys)
        case "own":
            return Rule(WIDE.actions, keys, own_keys=True)
        case "context":
            return Rule(("crypto.encrypt", "crypto.decrypt"), keys, context_keys=("tenant",))
        case kind:
            return Rule((walk.pick(ACTIONS),), keys, allow=kind == "allow")


async def set_up(walk):
    await walk.admin.create_policy("p1", [WIDE])
    await walk.admin.create_role("r1", principals=["spiffe://qkms.dev/service/*"], policies=["p1"])
    walk.access.policies["p1"] = [WIDE]
    walk.access.roles["r1"] = (["spiffe://qkms.dev/service/*"], ["p1"])
    await walk.vault(walk.operator, "sys/mounts/team", type="transit")


def pick_administrator(walk):
    """No policy lets a service manage access."""
    caller = walk.operator if walk.chance(0.9) else walk.pick(walk.certificates[-3:])
    return caller.sdk, frozenset() if caller is walk.operator else DENIED


def refuse_verb(verb, exists, kind):
    return (f"{kind}_EXISTS" if exists else "") if verb == "create" else "" if exists else f"{kind}_NOT_FOUND"


def draw_verb(walk, exists):
    usual = ("update", "update", "delete") if exists else ("create",)
    return walk.pick(usual if walk.chance(0.8) else ("create", "update", "delete"))


@step(4)
async def change_a_policy(walk):
    policies = walk.access.policies
    name = walk.pick(("p1", "p2", "p3", "p4"))
    sdk, denied = pick_administrator(walk)
    verb = draw_verb(walk, name in policies)
    rules = [draw_rule(walk) for _ in range(walk.rng.randint(1, 4))]
    refusal = refuse_verb(verb, name in policies, "POLICY")
    if verb == "delete":
        is_used = any(name in assigned for _, assigned in walk.access.roles.values())
        await walk.expect(sdk.delete_policy(name), denied or refusal or "POLICY_IN_USE" * is_used)
        del policies[name]
    else:
        await walk.expect(getattr(sdk, f"{verb}_policy")(name, rules), denied or refusal)
        policies[name] = rules
        assert list((await sdk.get_policy(name)).rules) == rules
    assert {each.name async for each in sdk.list_policies()} == {f"policies/{each}" for each in policies}


@step(3)
async def change_a_role(walk):
    roles = walk.access.roles
    name = walk.pick(("r1", "r2"))
    (sdk, denied) = pick_administrator(walk)
    verb = draw_verb(walk, name in roles)
    assigned = walk.rng.sample(("p1", "p2", "p3"), walk.rng.randint(1, 2))
    principals = walk.pick(([ANN], [BOB, POD], ["spiffe://qkms.dev/service/*"], ["spiffe://qkms.dev/service/*"]))
    refusals = {refuse_verb(verb, name in roles, "ROLE")} - {""}
    if verb == "delete":
        await walk.expect(sdk.delete_role(name), denied or refusals)
        del roles[name]
    else:
        refusals |= {"POLICY_NOT_FOUND"} if set(assigned) - set(walk.access.policies) else set()
        call = getattr(sdk, f"{verb}_role")(name, principals=principals, policies=assigned)
        await walk.expect(call, denied or refusals)
        roles[name] = principals, assigned
        assert set((await sdk.get_role(name)).principals) == set(principals)
    assert {each.name async for each in sdk.list_roles()} == {f"roles/{each}" for each in roles}


async def explain(walk, principal, action, name):
    if name not in walk.keys:
        raise StepOver
    is_allowed = walk.access.allows(principal, action, name, walk.keys[name].creator, (), walk.now_ms)
    found = await walk.admin.explain_policy(principal, action, name)
    assert found.allowed == is_allowed, f"{principal} {action} {name}: {found.reason}"
    listed = (await walk.admin.list_permissions(principal, action, name)).permissions
    without_context = [each for each in listed if not any(text.startswith("context") for text in each.conditions)]
    assert any(each.allow for each in without_context) == is_allowed, f"{principal} {action} {name}: {listed}"


@step(3)
async def explain_a_decision(walk):
    await explain(walk, walk.pick((ANN, BOB)), walk.pick(ACTIONS[2:]), walk.pick_key().name)


@step(3)
async def grant(walk):
    """Prefers what the grantee may not do yet."""
    grantor = walk.pick_caller()
    action = walk.pick(ACTIONS[2:4])
    ttl_ms = walk.pick((30_000, HOUR_MS))
    pairs = [(who, key) for who in (ANN, BOB) for key in walk.keys.values() if who != grantor.principal]
    lacking = [(who, key) for who, key in pairs if not walk.access.decide(who, action, key.name, key.creator, ())]
    grantee, key = walk.pick([pair for pair in lacking if pair[1].algorithm == AES] or pairs)
    has_it = walk.access.decide(grantor.principal, action, key.name, key.creator, ())
    refusals = walk.deny(grantor, key.name, "grants.create") or (() if has_it else DENIED)
    call = grantor.sdk.create_grant(grantee, actions=[action], keys=[key.name], ttl=timedelta(milliseconds=ttl_ms))
    made = Grant(
        (await walk.expect(call, refusals)).name,
        grantor.principal,
        grantee,
        action,
        key.name,
        walk.now_ms + ttl_ms,
    )
    walk.access.grants.append(made)
    walk.add_bound(made.end_ms, partial(explain, walk, grantee, action, key.name), ERASING_MS)
    await explain(walk, grantee, action, key.name)


@step(1)
async def revoke_a_grant(walk):
    valid = [each for each in walk.access.grants if each.end_ms > walk.now_ms]
    assert {each.name async for each in walk.admin.list_grants()} == {each.name for each in valid}
    revoked = walk.pick(valid)
    await walk.expect(walk.admin.revoke_grant(revoked.name))
    walk.access.grants.remove(revoked)
    await explain(walk, revoked.grantee, revoked.action, revoked.key)


async def look_up(walk, token):
    walk.log.append(f"  {token}")
    refusals = () if is_valid(token, walk.now_ms) else DENIED
    found = await walk.expect(walk.vault(token, "auth/token/lookup-self", "GET"), refusals)
    assert abs(found["ttl"] - (token.end_ms - walk.now_ms) / 1000) <= 1.1, found


def list_ancestry(token):
    return [token, *list_ancestry(token.source)] if isinstance(token, Token) else []


def add_token(walk, secret, name, principal, ttl_ms, **fields):
    walk.tokens.append(token := Token(secret, name, principal, ttl_ms, 0, **fields))
    start_lifetime(walk, token)


def start_lifetime(walk, token):
    """A child gets no more than its ancestors have now."""
    ends = (each.end_ms for each in list_ancestry(token.source))
    token.end_ms = min(walk.now_ms + token.ttl_ms, token.last_ms, *ends)
    walk.add_bound(token.end_ms, partial(look_up, walk, token))


@step(2)
async def issue_a_token(walk):
    (sdk, denied) = pick_administrator(walk)
    ttl = timedelta(hours=walk.pick((1, 24 * 30)))
    limit = walk.pick((None, ttl * 1.5))
    principal = POD if denied else walk.pick((ANN, BOB))
    made = await walk.expect(sdk.create_token(principal, ttl=ttl, max_ttl=limit), denied)
    last_ms = walk.now_ms + limit.total_seconds() * 1000 if limit else inf
    add_token(walk, made.token, made.record.name, principal, ttl.total_seconds() * 1000, last_ms=last_ms)


@step(3)
async def log_in(walk):
    """With a certificate, or as the child of a token."""
    source = walk.pick(
        [*walk.certificates[-3:], *(each for each in walk.tokens[-3:] if len(list_ancestry(each)) < 3)]
    )
    if (is_child := isinstance(source, Token)) and walk.chance(0.2):
        await walk.expect(walk.vault(source, "auth/token/create-orphan"), DENIED)
    call = walk.vault(source, "auth/token/create", ttl="1h") if is_child else walk.vault(source, "auth/cert/login")
    made = await walk.expect(call, () if is_valid(source, walk.now_ms) else DENIED)
    last_ms = source.last_ms if is_child else inf
    fields = {"source": source, "last_ms": last_ms}
    add_token(walk, made["client_token"], f"tokens/{made['accessor']}", source.principal, HOUR_MS, **fields)


@step(3)
async def renew_a_token(walk):
    """Some time after it was issued."""
    token = walk.pick(walk.tokens[-4:])
    await walk.skip_to(walk.now_ms + min(token.ttl_ms, HOUR_MS) * walk.pick((0, 0, 0.6)))
    await walk.leave_bounds()
    is_current = is_valid(token, walk.now_ms)
    if is_current and walk.chance(0.5):
        await walk.expect(walk.admin.renew_token(token.name, ttl=timedelta(days=30)))
    else:
        await walk.expect(walk.vault(token, "auth/token/renew-self"), () if is_current else DENIED)
    start_lifetime(walk, token)
    await look_up(walk, token)


@step(1.5)
async def revoke_a_token(walk):
    valid = {each.name: each for each in walk.tokens if is_valid(each, walk.now_ms)}
    listed = {each.name async for each in walk.admin.list_tokens()}
    assert set(valid) <= listed <= {each.name for each in walk.tokens if not each.is_revoked}
    token, other = walk.pick(valid.values()), walk.pick(valid.values())
    accessors = await walk.vault(walk.operator, "auth/token/accessors", "LIST")
    assert token.name.removeprefix("tokens/") in accessors["keys"]
    match walk.pick(("operator", "self", "other")):
        case "operator":
            await walk.expect(walk.admin.revoke_token(token.name))
        case "self":
            await walk.expect(walk.vault(token, "auth/token/revoke-self"))
        case "other":
            call = walk.vault(other, "auth/token/revoke-accessor", accessor=token.name.removeprefix("tokens/"))
            await walk.expect(call, () if other in list_ancestry(token) else DENIED)
    token.is_revoked = True
    for each in valid.values():
        await walk.attempt(look_up(walk, each))


@step(1)
async def revoke_a_certificate(walk):
    """Its owner gets a new one, which is valid."""
    certificate = walk.pick(each for each in walk.certificates if not each.is_revoked)
    known = await walk.admin.register_certificate(certificate.pem)
    assert known.serial in {each.serial async for each in walk.admin.list_certificates(principal=known.principal)}
    selector = walk.pick(
        (CertificateSelector(serial=f"0x{known.serial}"), CertificateSelector(principal=known.principal))
    )
    done = await walk.expect(walk.admin.revoke_certificates(selector))
    assert done.revocation.name in {each.name async for each in walk.admin.list_revocations()}
    certificate.is_revoked = True
    if selector.principal:
        for token in (each for each in walk.tokens if each.principal == selector.principal):
            token.is_revoked = True
        walk.access.grants = [
            each for each in walk.access.grants if selector.principal not in (each.grantor, each.grantee)
        ]
    await walk.skip_to(walk.now_ms + 1_000)
    await walk.leave_bounds()
    identity = next(each for each in SERVICES if each.uri == certificate.principal)
    walk.certificates.append(walk.frontends.issue(identity))
    for token in walk.tokens[-4:]:
        await walk.attempt(look_up(walk, token))
    await walk.expect(walk.vault(certificate, "auth/cert/login"), DENIED)


@step(1.5)
async def change_the_issuer(walk):
    if walk.logins is None:
        public = jwt.get_algorithm_by_name("EdDSA").to_jwk(PLATFORM.public_key(), as_dict=True)
        settings = {"url": "https://platform.invalid", "audience": "qkms", "claims": {"sub": ["pod"]}}
        ttl = timedelta(milliseconds=LOGIN_MS)
        keys = json.dumps({"keys": [public]})
        await walk.expect(walk.admin.create_issuer("ci", principal=POD, jwks=keys, ttl=ttl, **settings))
        walk.logins = Logins()
    elif walk.chance(0.4):
        await walk.expect(walk.admin.update_issuer("ci", description="Existing logins last."))
        assert (await walk.admin.get_issuer("ci")).principal == POD
    else:
        deletes = walk.chance(0.4)
        await (walk.admin.delete_issuer("ci") if deletes else walk.admin.update_issuer("ci", revoke_logins=True))
        walk.logins.is_revoked = True
        walk.logins = None if deletes else Logins()
    assert len([each async for each in walk.admin.list_issuers()]) == (walk.logins is not None)
    for token in walk.tokens[-4:]:
        await walk.attempt(look_up(walk, token))


@step(3)
async def log_in_with_a_jwt(walk):
    now_s = int(walk.now_ms / 1000)
    claims = {"iss": "https://platform.invalid", "aud": "qkms", "sub": "pod", "exp": now_s + 3}
    faults = (
        {"sub": "other"},
        {"aud": "other"},
        {"exp": now_s - 1},
        {"nbf": now_s + 63},
        {"iss": "https://other"},
    )
    fault = walk.pick(faults) if walk.chance(0.4) else {}
    call = walk.vault(None, "auth/jwt/login", jwt=jwt.encode(claims | fault, jwt.Key.load(PLATFORM, "EdDSA")))
    made = await walk.expect(call, "LOGIN_REFUSED" if fault or walk.logins is None else "")
    fields = {"source": walk.logins, "last_ms": walk.now_ms + LOGIN_MS}
    add_token(walk, made["client_token"], f"tokens/{made['accessor']}", POD, LOGIN_MS, **fields)
