"""Rules for commands on policies, roles, tenants and grants.

The service authorises the caller; these rules keep the tables consistent: ids
are unique, a role refers to existing policies, etags are honoured, counts are
bounded. `access_revision` is the revision of the last change; it tells a node
when to drop its cached decisions.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from qkms_node.ledger.access.records import GrantRecord, PolicyRecord, RoleRecord, RuleRecord, TenantRecord
from qkms_node.ledger.commands import (
    CreateGrant,
    CreatePolicy,
    CreateRole,
    CreateTenant,
    DeletePolicy,
    DeleteRole,
    DeleteTenant,
    Outcome,
    RevokeGrant,
    UpdatePolicy,
    UpdateRole,
    UpdateTenant,
)
from qkms_node.ledger.members.cluster_version import RELEASE_0_4, RELEASE_0_14, cluster_version
from qkms_node.ledger.registry import applies
from qkms_node.ledger.schedule import cancel
from qkms_node.ledger.state import Refusal, State

EXPIRE_GRANT = "expire_grant"
MAX_RECORDS = 1_000
"""The limit for tenants and for issuers, which other code scans."""
MAX_POLICIES = 50_000
"""The limit for policies and for roles. Before cluster version 12 it is MAX_RECORDS, as on older nodes."""
MAX_GRANTS = 10_000
MAX_GRANTS_OF_ONE = 1_000

_SINGULAR = {"policies": "POLICY", "roles": "ROLE", "tenants": "TENANT", "grants": "GRANT", "issuers": "ISSUER"}


@applies(CreatePolicy)
def create_policy(state: State, command: CreatePolicy) -> Outcome:
    """Adds a policy."""
    require_new("policies", state.policies, command.policy_id, _find_limit(state))
    record = PolicyRecord(
        command.policy_id, command.description, command.rules, state.time_ms, state.time_ms, state.revision + 1
    )
    state.policies[record.policy_id] = record
    return _changed(state, policy=record)


@applies(UpdatePolicy)
def update_policy(state: State, command: UpdatePolicy) -> Outcome:
    """Replaces a policy's description and rules."""
    old = find_record("policies", state.policies, command.policy_id)
    require_revision("policies", command.policy_id, old.revision, command.expected_revision)
    if cluster_version(state) < RELEASE_0_14:
        _require_understood(old, command)
    record = replace(
        old,
        description=command.description,
        rules=command.rules,
        update_ms=state.time_ms,
        revision=state.revision + 1,
    )
    state.policies[record.policy_id] = record
    return _changed(state, policy=record)


@applies(DeletePolicy)
def delete_policy(state: State, command: DeletePolicy) -> Outcome:
    """Removes a policy that no role refers to."""
    old = find_record("policies", state.policies, command.policy_id)
    require_revision("policies", command.policy_id, old.revision, command.expected_revision)
    users = sorted(state.roles.by_policy.get(command.policy_id, ()))
    if users:
        raise Refusal(
            "POLICY_IN_USE",
            f"policies/{command.policy_id} is named by roles/{users[0]}"
            f"{f' and {len(users) - 1} more' if users[1:] else ''}; take it out of the roles first",
            role=users[0],
        )
    del state.policies[command.policy_id]
    return _changed(state)


@applies(CreateRole)
def create_role(state: State, command: CreateRole) -> Outcome:
    """Adds a role."""
    require_new("roles", state.roles, command.role_id, _find_limit(state))
    _known_policies(state, command.policies)
    record = RoleRecord(
        command.role_id,
        command.description,
        command.principals,
        command.policies,
        state.time_ms,
        state.time_ms,
        state.revision + 1,
    )
    state.roles[record.role_id] = record
    return _changed(state, role=record)


@applies(UpdateRole)
def update_role(state: State, command: UpdateRole) -> Outcome:
    """Replaces a role's description, principals and policies."""
    old = find_record("roles", state.roles, command.role_id)
    require_revision("roles", command.role_id, old.revision, command.expected_revision)
    _known_policies(state, command.policies)
    record = replace(
        old,
        description=command.description,
        principals=command.principals,
        policies=command.policies,
        update_ms=state.time_ms,
        revision=state.revision + 1,
    )
    state.roles[record.role_id] = record
    return _changed(state, role=record)


@applies(DeleteRole)
def delete_role(state: State, command: DeleteRole) -> Outcome:
    """Removes a role and keeps its policies."""
    old = find_record("roles", state.roles, command.role_id)
    require_revision("roles", command.role_id, old.revision, command.expected_revision)
    del state.roles[command.role_id]
    return _changed(state)


@applies(CreateTenant)
def create_tenant(state: State, command: CreateTenant) -> Outcome:
    """Adds a tenant; existing keys with its prefix count towards its quota."""
    require_new("tenants", state.tenants, command.tenant_id)
    record = TenantRecord(
        command.tenant_id,
        command.description,
        command.principals,
        command.max_keys,
        command.max_versions,
        command.max_sessions,
        state.time_ms,
        state.time_ms,
        state.revision + 1,
        command.max_rotation_period_ms,
        command.required_labels,
    )
    state.tenants[record.tenant_id] = record
    return _changed(state, tenant=record)


@applies(UpdateTenant)
def update_tenant(state: State, command: UpdateTenant) -> Outcome:
    """Replaces a tenant's content. Its keys stay as they are, even if they exceed a quota or break a rule."""
    old = find_record("tenants", state.tenants, command.tenant_id)
    require_revision("tenants", command.tenant_id, old.revision, command.expected_revision)
    record = replace(
        old,
        description=command.description,
        principals=command.principals,
        max_keys=command.max_keys,
        max_versions=command.max_versions,
        max_sessions=command.max_sessions,
        max_rotation_period_ms=command.max_rotation_period_ms,
        required_labels=command.required_labels,
        update_ms=state.time_ms,
        revision=state.revision + 1,
    )
    state.tenants[record.tenant_id] = record
    return _changed(state, tenant=record)


@applies(DeleteTenant)
def delete_tenant(state: State, command: DeleteTenant) -> Outcome:
    """Removes a tenant's quotas and keeps its keys."""
    old = find_record("tenants", state.tenants, command.tenant_id)
    require_revision("tenants", command.tenant_id, old.revision, command.expected_revision)
    del state.tenants[command.tenant_id]
    return _changed(state)


@applies(CreateGrant)
def create_grant(state: State, command: CreateGrant) -> Outcome:
    """Delegates the caller's permissions for `ttl_ms` from now, by the ledger's time."""
    name = f"grants/{command.grant_id}"
    grantor = command.request.principal
    if command.grant_id in state.grants:
        raise Refusal("GRANT_EXISTS", f"{name} exists already; choose another grant_id", name=name)
    own = state.grants.counts["grantor"][grantor]
    if own >= MAX_GRANTS_OF_ONE or len(state.grants) >= MAX_GRANTS:
        holder, limit = (grantor, MAX_GRANTS_OF_ONE) if own >= MAX_GRANTS_OF_ONE else ("the cluster", MAX_GRANTS)
        raise Refusal(
            "QUOTA_EXCEEDED", f"{holder} has reached its limit of {limit} grants; revoke some, or use a role"
        )
    record = GrantRecord(
        command.grant_id,
        grantor,
        command.grantee,
        command.actions,
        command.keys,
        command.context_keys,
        state.time_ms,
        state.time_ms + command.ttl_ms,
        state.revision + 1,
        command.approver,
    )
    state.grants[record.grant_id] = record
    state.schedule(record.expire_ms, EXPIRE_GRANT, record.grant_id)
    return _changed(state, grant=record)


@applies(RevokeGrant)
def revoke_grant(state: State, command: RevokeGrant) -> Outcome:
    """Ends a grant before it expires."""
    record = find_record("grants", state.grants, command.grant_id)
    del state.grants[command.grant_id]
    cancel(state, record.expire_ms, EXPIRE_GRANT, record.grant_id)
    return _changed(state, grant=record)


def expire_grant_due(state: State, grant_id: str, due_ms: int) -> bool:
    """Drops an expired grant; returns True if there was one."""
    grant = state.grants.get(grant_id)
    # The grant may have been revoked and recreated under the same id with a later expiry.
    if grant is None or grant.expire_ms != due_ms:
        return False
    state.grants.expire(grant)
    state.access_revision = state.revision + 1
    return True


def find_record[T](collection: str, table: Mapping[str, T], identifier: str) -> T:
    """Returns the record, or refuses with `*_NOT_FOUND`."""
    record = table.get(identifier)
    if record is None:
        name = f"{collection}/{identifier}"
        raise Refusal(f"{_SINGULAR[collection]}_NOT_FOUND", f"there is no {name}", name=name)
    return record


def require_new(collection: str, table: Mapping[str, object], identifier: str, limit: int = 0) -> None:
    """Refuses with `*_EXISTS`, or with QUOTA_EXCEEDED if the table has `limit` records, by default MAX_RECORDS."""
    name = f"{collection}/{identifier}"
    if identifier in table:
        raise Refusal(
            f"{_SINGULAR[collection]}_EXISTS",
            f"{name} exists already; update it, or choose another id",
            name=name,
        )
    if len(table) >= (limit or MAX_RECORDS):
        raise Refusal(
            "QUOTA_EXCEEDED", f"there are {len(table)} {collection}, the limit; delete some that nobody uses"
        )


def require_revision(collection: str, identifier: str, actual: int, expected: int) -> None:
    """Refuses with ETAG_MISMATCH, unless `expected` is 0."""
    if expected and expected != actual:
        raise Refusal(
            "ETAG_MISMATCH",
            f"{collection}/{identifier} was changed at revision {actual}; read it again and decide anew",
            expected=expected,
            actual=actual,
        )


def _find_limit(state: State) -> int:
    return MAX_POLICIES if cluster_version(state) >= RELEASE_0_4 else MAX_RECORDS


def _require_understood(old: PolicyRecord, command: UpdatePolicy) -> None:
    """Refuses an update that turns an `own_keys` rule into a deny, as the journals of earlier releases do."""
    misread = [_fold(rule) for rule in old.rules if rule.own_keys]
    for number, rule in enumerate(command.rules):
        if rule.effect == "deny" and rule not in old.rules and _fold(rule) in misread:
            raise Refusal(
                "INVALID_FIELD",
                f"rules[{number}]: denies what policies/{old.policy_id} allows on own keys, which is how clients "
                "before 0.2.0 read that rule; upgrade the client, or remove the rule before you add the deny",
            )


def _fold(rule: RuleRecord) -> tuple[tuple[str, ...], set[str]]:
    return rule.actions, {pattern.lower() for pattern in rule.keys}


def _known_policies(state: State, policies: tuple[str, ...]) -> None:
    for policy_id in policies:
        find_record("policies", state.policies, policy_id)


def _changed(
    state: State,
    policy: PolicyRecord | None = None,
    role: RoleRecord | None = None,
    tenant: TenantRecord | None = None,
    grant: GrantRecord | None = None,
) -> Outcome:
    state.access_revision = state.revision + 1
    return Outcome(state.revision + 1, changed=True, policy=policy, role=role, tenant=tenant, grant=grant)
