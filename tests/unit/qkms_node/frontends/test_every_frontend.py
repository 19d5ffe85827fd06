"""Every frontend gives the same decision and audit record, for every operation, under every condition.

The rows are in `frontend_rows`. A condition prepares a node, and returns a function that gives the expected code
of a row, or None if the condition does not concern it. BOB may do everything unless the condition says otherwise,
so a frontend that reaches a key through another action than its own is caught.
"""

import ssl
import time
from contextlib import suppress

import pytest
from msgspec.structs import replace

from ledgers.ledger_world import request
from one_node.local_node import ALICE, BOB
from one_node.outdated_ledger import isolate, lag
from protocols.frontend_conditions import (
    allowed,
    audit_failure,
    by_use,
    concurrency_limit,
    expired_credential,
    list_operations,
    list_urgent,
    sealed,
    stale,
)
from protocols.frontend_rows import ALGORITHMS, PROTECT, UNTOLD, kmip_uid, list_rows
from protocols.frontend_subject import EVERYTHING, create_subject
from protocols.frontend_subject import node as node
from protocols.kmip_node import attribute
from qkms.access_patterns import ACTIONS, KEY_ACTIONS
from qkms_client import RateLimit, Rule
from qkms_node.api.caller import Caller
from qkms_node.config.listeners import list_listeners
from qkms_node.errors import QkmsError
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.objects import Objects
from qkms_node.frontends.kmip.ttlv import Item, Type
from qkms_node.frontends.vault.api import ROUTES
from qkms_node.ledger import commands
from qkms_node.ledger.kmip.records import Usage

pytestmark = [pytest.mark.node, pytest.mark.slow]


# Conditions. Those in PER_ACTION are set up again for each action.


async def only_its_own_action_allowed(node, subject, action):
    await node.admin.update_policy("bob", [Rule((action,), keys=("*",))])
    # A lease stands for encryption and decryption too, and Vault's export first reads the key.
    return lambda row: "OK" if row.use and row.label != "LeaseKey" and "export/" not in row.label else None


async def denied(node, subject, action):
    await node.admin.update_policy("bob", [EVERYTHING, Rule((action,), allow=False)])
    return lambda row: "PERMISSION_DENIED" if row.label not in NEED_NO_PERMISSION_FOR_THEIR_OWN else None


async def keys_of_another(node, subject):
    await node.admin.update_policy("bob", [Rule(("*",), keys=("*",), own_keys=True)])
    on_one_key = KEY_ACTIONS - {"keys.create", "keys.list", "keys.watch"}
    listings = ("GetLastUses",)
    on_new_keys = "NEW", "ImportKey", "wrapping_key", "REGISTER"
    refused_at_an_earlier_step = "/export/", "DELETE transit/deleted-keys", "ACTIVATE", "DESTROY"

    def expect(row):
        is_left_out = any(word in row.label for word in (*listings, *on_new_keys, *refused_at_an_earlier_step))
        return row.action in on_one_key and not is_left_out and "PERMISSION_DENIED"

    return expect


async def own_keys(node, subject):
    await keys_of_another(node, subject)
    for key in subject.keys.values():
        await node.admin.update_key(key, creator=BOB.uri)
    return by_use("OK", "OK")


async def rate_limited(node, subject, action):
    limited = Rule((action,), keys=("*",), rate_limit=RateLimit(per_minute=1, burst=1))
    # Buckets go by the name of the rule, so each action gets a policy of its own.
    policy = action.replace("_", "-")
    others = sorted(ACTIONS - {action, "backup.save"})  # which would allow a backup without the limit
    await node.admin.create_policy(
        policy, [limited, *(Rule(tuple(others[at::4]), keys=("*",)) for at in range(4))]
    )
    await node.admin.update_role("bob", principals=[BOB.uri], policies=[policy])
    with suppress(QkmsError):
        node.node.node.base.guard.require(BOB.uri, action)

    def expect(row):
        if row.label == "LeaseKey":
            return "LEASE_REFUSED"
        return None if row.label in (*NEED_NO_PERMISSION_FOR_THEIR_OWN, "status") else "RATE_LIMITED"

    return expect


async def tenant_quota(node, subject):
    await node.admin.create_tenant("team", max_keys=len(ALGORITHMS), max_versions=len(ALGORITHMS))
    grows = ("KeyService/CreateKey", "KeyService/RotateKey", "KeyService/StageVersion")
    # The ids of KMIP's objects belong to no tenant.
    return lambda row: "QUOTA_EXCEEDED" if row.method in grows and row.frontend != "kmip" else None


async def witness(node, subject):
    node.api.pipeline.serve_as_witness("node-1", "test")
    own = ("AuditService/", "QkdService/", "metrics/")
    own += tuple(f"ClusterService/{method}" for method in ("GetStatus", "Seal", "Unseal", "Approve"))
    served = ("GetStatus", "GetAuditHead", "ListLinks", "scrape")
    return lambda row: row.label in served and "OK" if row.method.startswith(own) else "ROOT_NOT_READY"


async def pre_active(node, subject):
    for kind, algorithm in ALGORITHMS.items():
        key = subject.keys[kind] = f"staged-{kind}"
        await node.admin.create_key(key, algorithm=algorithm, exportable=True, skip_initial_version=True)
        await node.admin.stage_version(key)
    return lambda row: row.use and ("VERSION_STAGED" if row.names_version else "NO_PRIMARY_VERSION")


async def restrict(node, subject, **restrictions):
    """Gives the object attributes that would have kept it from making the subject's ciphertexts."""

    def change(one):
        return replace(one.record, restrictions=replace(one.record.restrictions, **restrictions))

    await Objects(node.api).change(Caller("kmip", ALICE.uri), subject.keys["aes"], change)


async def pre_active_in_kmip(node, subject):
    await restrict(node, subject, activate_s=int(time.time()) + 3_600)
    return lambda row: row.action != "keys.export" and by_use("VERSION_STAGED", "VERSION_STAGED", "aes")(row)


async def past_protect_stop_date(node, subject):
    await restrict(node, subject, protect_stop_s=1)
    refused = "VERSION_DISABLED"
    return lambda row: refused if row.label.endswith(REWRAPS) else by_use(refused, "OK", "aes")(row)


async def usage_mask_only_to_sign(node, subject):
    await restrict(node, subject, usage=int(Usage.SIGN))
    refused = "ALGORITHM_UNSUITABLE"
    return lambda row: by_use(refused, "OK" if row.action == "keys.export" else refused, "aes")(row)


async def not_extractable(node, subject):
    await restrict(node, subject, extractable=False)
    return lambda row: by_use("OK", "NOT_EXPORTABLE" if row.action == "keys.export" else "OK", "aes")(row)


async def sensitive(node, subject):
    await restrict(node, subject, sensitive=True)

    def expect(row):
        is_refused = row.label == "GET" or "/export/" in row.label
        return by_use("OK", "NOT_EXPORTABLE" if is_refused else "OK", "aes")(row)

    return expect


async def revoked_in_kmip(node, subject):
    await node.kmip.call(Operation.REVOKE, kmip_uid(subject))
    await node.admin.update_key(subject.keys["aes"], labels={})  # changes nothing about that
    refused = "VERSION_DISABLED"
    return lambda row: refused if row.label.endswith(REWRAPS) else by_use(refused, "OK", "aes")(row)


async def disabled_key(node, subject):
    for key in subject.keys.values():
        await node.admin.disable_key(key)
    return by_use("KEY_DISABLED", "KEY_DISABLED")


async def disabled_version(node, subject):
    for key in subject.keys.values():
        await node.admin.disable_version(key, 1)
    return by_use("VERSION_DISABLED", "VERSION_DISABLED")


async def compromised(node, subject):
    for key in subject.keys.values():
        await node.admin.compromise_version(key, 1, reason="test")
    return by_use("VERSION_COMPROMISED", "VERSION_COMPROMISED")


async def compromised_but_decrypting(node, subject):
    for key in subject.keys.values():
        await node.admin.update_key(key, allow_compromised_decrypt=True)
    await compromised(node, subject)
    refused = "VERSION_COMPROMISED"
    return lambda row: refused if row.label.endswith(REWRAPS) else by_use(refused, "OK")(row)


async def minimum_version(node, subject):
    for key in subject.keys.values():
        await node.admin.rotate_key(key)
        await node.admin.update_key(key, min_decrypt_version=2, min_encrypt_version=2)
    named = {"vault": "VERSION_TOO_OLD", "kmip": "VERSION_CONFLICT"}  # only Vault's API protects with old versions
    return lambda row: by_use(
        named[row.listener] if row.names_version and row.use == PROTECT else "OK", "VERSION_TOO_OLD"
    )(row)


async def missing_context(node, subject):
    await node.admin.update_key(subject.keys["aes"], required_context=["tenant"])
    return lambda row: (
        "INVALID_FIELD" if row.label.endswith(REWRAPS) else by_use("INVALID_FIELD", "OK", "aes")(row)
    )


REWRAPS = ("Rewrap", "rewrap/KEY")
"""These process, and then protect."""
NEED_NO_PERMISSION_FOR_THEIR_OWN = ("ListGrants", "RevokeGrant")
PER_ACTION = (only_its_own_action_allowed, denied, rate_limited)
OF_OBJECTS = (
    pre_active_in_kmip,
    revoked_in_kmip,
    past_protect_stop_date,
    usage_mask_only_to_sign,
    not_extractable,
    sensitive,
)
CONDITIONS = (
    *(allowed, *PER_ACTION, concurrency_limit, tenant_quota, expired_credential, audit_failure, sealed, stale),
    *(keys_of_another, own_keys),
    *(pre_active, *OF_OBJECTS, disabled_key, disabled_version, compromised),
    *(compromised_but_decrypting, minimum_version, missing_context, witness),
)
BEFORE_THE_HANDLER = (concurrency_limit, expired_credential, audit_failure)


async def check(node, subject, row, code, condition):
    """Returns what is wrong with the response to a row or with its audit record."""
    seen = len(node.recorded)
    reported = (await row.send(node, subject)).replace("OVERLOADED", "RESOURCE_EXHAUSTED")  # as encryptors know it
    if reported not in (code, UNTOLD) or (reported == UNTOLD and code == "OK"):
        return f"{row}: the client got {reported}, not {code}"
    if condition is audit_failure or (row.label == "scrape" and code == "OK"):
        return None
    records = [each for each in node.recorded[seen:] if each["code"] == code and each["principal"] == BOB.uri]
    if condition is stale and row.frontend == "vault token":
        return None  # the node cannot tell whose token it is
    is_early = condition in BEFORE_THE_HANDLER or (condition is witness and code != "OK")
    # A request may take several calls, and a batch is a call itself.
    if not is_early and not (condition is stale and "export/" in row.label):
        records = [each for each in records if each["method"] == row.method]
    if not records:
        return f"{row}: no record of {row.method} with {code} among {node.recorded[seen:]}"
    record = records[0]
    credential = {"vault token": "tokens/", "xks": "accessKeys/"}.get(row.frontend, "")
    if record.get("address") != "127.0.0.1":
        return f"{row}: the record names another address: {record}"
    if record["listener"] != row.listener or not record.get("credential", "").startswith(credential):
        return f"{row}: the record names another listener or credential: {record}"
    if is_early:
        return f"{row}: the handler ran: {record}" if record["decisions"] else None
    if record["method"] != row.method:
        return None
    decided = {(action, verdict) for action, _, verdict, _ in record["decisions"]}
    if (row.action, code != "PERMISSION_DENIED") not in decided:
        return f"{row}: the record lacks the decision on {row.action}: {record}"
    if row.use and not record["resource"].startswith(f"keys/{subject.keys[row.kind]}"):
        return f"{row}: the record names another resource: {record}"
    return None


@pytest.mark.parametrize("condition", CONDITIONS, ids=lambda condition: condition.__name__)
async def test_frontends_agree(node, condition, monkeypatch):
    audit = node.node.node.base.calls
    node.patch = monkeypatch
    node.recorded = []
    write = audit.write
    monkeypatch.setattr(
        audit, "write", lambda records, **how: node.recorded.extend(records) or write(records, **how)
    )
    is_object = condition in OF_OBJECTS
    uid = (await node.kmip.create(attribute("Activation Date", 1, Type.TIME))).value if is_object else ""
    subject = await create_subject(node, "team.", uid)
    rows = list_rows(node.api)
    groups = [(rows, ())]
    if condition in PER_ACTION:
        actions = sorted({row.action for row in rows} - {""})
        groups = [([row for row in rows if row.action == action], (action,)) for action in actions]
    problems = []
    frontends = set()
    for group, arguments in groups:
        expect = await condition(node, subject, *arguments)
        for row in group:
            if code := expect(row):
                frontends.add(row.frontend)
                problems.append(await check(node, subject, row, code, condition))
    assert not any(problems), "\n".join(filter(None, problems))
    assert {"rpc", "vault", "vault token"} <= frontends


async def test_urgent_operations_pass_the_concurrency_limit(node):
    subject = await create_subject(node)
    await concurrency_limit(node, subject)
    methods = list_urgent(node)
    urgent = [
        row
        for row in list_rows(node.api)
        if row.method in methods and row.frontend in ("rpc", "crypto", "metrics")
    ]
    assert {"keys.disable", "policies.update", "roles.delete", "seal.seal"} <= {row.action for row in urgent}
    assert "RESOURCE_EXHAUSTED" not in [await row.send(node, subject) for row in urgent]


async def test_every_listener_route_and_operation_has_a_row(node, monkeypatch):
    rows = list_rows(node.api)
    subject = await create_subject(node)
    listeners = {field for field, _ in list_listeners(node.node.config)} - {"raft.listen", "metrics.listen"}
    assert len(listeners) == len({row.listener for row in rows} | {"enrol"})  # which serves only Enrol

    requests = [row.label.split() for row in rows if row.frontend == "vault"]
    paths = [(verb, path.replace("transit/", "MOUNT/", 1)) for verb, path in requests]
    covered = {r.serve for r in ROUTES for verb, path in paths if verb in r.methods and r.pattern.fullmatch(path)}
    with_keys = [r for r in ROUTES if " MOUNT/" in r.declared.name and r.methods != ("DELETE",)]
    assert [r.declared.name for r in with_keys if r.serve not in covered] == []

    offered = await node.kmip.call(Operation.QUERY, Item(Tag.QUERY_FUNCTION, Type.ENUMERATION, 1))
    in_kmip = {Operation(item.value).name for item in offered.all(Tag.OPERATION)} - {"QUERY", "DISCOVER_VERSIONS"}
    assert in_kmip <= {row.label for row in rows if row.frontend == "kmip"}

    reached = set()
    admit = node.api.pipeline._admit
    monkeypatch.setattr(node.api.pipeline, "_admit", lambda call: reached.add(call.operation) or admit(call))
    await node.admin.update_policy("bob", [Rule(("keys.*", "crypto.*"), keys=("*",))])
    for row in sorted(rows, key=lambda row: row.frontend != "kmip"):
        await row.send(node, subject)
    await node.xks("health")
    await node.vault("auth/token/lookup-self", by_token=True)
    await node.transit("keys/derived", type="ed25519", derived=True, exportable=True)
    for path in ("transit/keys/derived?context=YQ==", "transit/export/signing-key/derived", "missing/keys/k"):
        await node.vault(path, "GET")
    await node.vault("auth/token/accessors", "LIST")
    await node.vault("auth/jwt/login", jwt="anything")
    await node.vault("sys/capabilities-self", paths="transit/keys")
    await node.vault("auth/token/revoke-self", by_token=True)
    assert not [operation.name for operation in list_operations(node) if operation not in reached]


async def test_a_response_whose_action_was_not_checked_is_withheld(node):
    subject = await create_subject(node)
    for name, operation in (("Encrypt", node.api.crypto.Encrypt), ("GetKey", node.api.keys.GetKey)):
        [row] = [row for row in list_rows(node.api) if (row.frontend, row.label) == ("rpc", name)]
        assert await row.send(node, subject) == "OK"
        object.__setattr__(operation, "actions", ("keys.export",))
        assert await row.send(node, subject) == "INTERNAL"


async def test_policies_that_sufficed_for_kmip_and_vault_still_do(node):
    subject = await create_subject(node)
    rows = [row for row in list_rows(node.api) if "token" not in row.frontend]
    for action, sufficed in (
        ("keys.export", lambda row: row.frontend == "kmip" and row.use),
        ("crypto.derive", lambda row: row.frontend == "vault" and "Mac" in row.method and row.kind == "aes"),
        ("crypto.encrypt", lambda row: row.frontend == "vault" and "datakey/wrapped" in row.label),
    ):
        await node.admin.update_policy("bob", [Rule((action,), keys=("*",))])
        served = {str(row) for row in rows if row.use and await row.send(node, subject) == "OK"}
        implied = {str(row) for row in rows if row.use and sufficed(row)}
        own = {str(row) for row in rows if row.use and row.action == action and "export/" not in row.label}
        assert implied
        assert served == implied | own


async def test_only_vault_accepts_a_token_in_place_of_a_certificate(node):
    assert (await node.vault("transit/random", by_token=True)).status_code == 200
    assert (await node.plain.post(node.url("vault", "v1/transit/random"))).status_code == 403
    headers = {"X-Vault-Token": node.token, "Authorization": f"Bearer {node.token}"}
    assert (await node.plain.post(node.url("xks", "kms/xks/v1/health"), headers=headers)).status_code == 401
    addresses = [node.addresses[name] for name in ("kmip", "etsi014", "skip", "metrics")]
    for address in (*addresses, node.node.config.rpc.crypto_listen):
        with pytest.raises(ssl.SSLError, match="certificate required"):
            await node.plain.post(f"https://{address}/", headers=headers)


async def test_every_frontend_confirms_a_denial(node, monkeypatch):
    subject = await create_subject(node)
    rows = list_rows(node.api)
    rows = {row.frontend: row for row in rows if row.use == PROTECT or row.action == "northbound.draw"}.values()
    assert {"rpc", "vault", "xks", "kmip", "etsi014", "skip"} <= {row.frontend for row in rows}
    await node.admin.create_policy("nothing", [Rule(("*",), allow=False)])
    for row in rows:
        await node.admin.create_role("banned", principals=[BOB.uri], policies=["nothing"])
        with monkeypatch.context() as patch:
            lag(node.node, patch, commands.DeleteRole(request(), "banned", 0))
            assert await row.send(node, subject) not in ("PERMISSION_DENIED", UNTOLD), row

    await node.admin.create_role("banned", principals=[BOB.uri], policies=["nothing"])
    isolate(node.node, 3_600)
    assert {str(row): await row.send(node, subject) for row in rows} == {str(row): "TOO_STALE" for row in rows}
