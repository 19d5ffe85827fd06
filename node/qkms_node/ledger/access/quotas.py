"""Tenant quotas, checked before every command that adds a key, version or session.

The quotas are exact, because every addition passes here. A key belongs to the tenant whose id precedes the first
dot or colon of its key_id. A session belongs to every tenant whose patterns match its initiator. A repeated
command that adds nothing passes, and its own rule reports the retry.
"""

from collections import Counter
from collections.abc import Iterable

from qkms.key_ids import tenant_of
from qkms_node.ledger.access.patterns import any_matches
from qkms_node.ledger.access.records import TenantRecord
from qkms_node.ledger.commands import AnyCommand, CreateKey, ImportKey, OpenSession, RecoverVersions, WhenPresent
from qkms_node.ledger.keys.importing import list_missing
from qkms_node.ledger.keys.recovering import list_absent
from qkms_node.ledger.state import Refusal, State


def check_quota(state: State, command: AnyCommand) -> None:
    """Refuses with QUOTA_EXCEEDED if the command would put a tenant over its quota."""
    if not state.tenants:
        return
    if isinstance(command, OpenSession):
        if command.session_id not in state.sessions:
            for tenant in state.tenants.values():
                if tenant.max_sessions and belongs(tenant, command.request.principal):
                    _check(tenant, "sessions", sessions_of(state, tenant), tenant.max_sessions)
        return
    # Any command with a `new` field adds a version; CreateKey may add a key without one.
    key_id = getattr(command, "key_id", "")
    new = getattr(command, "new", None)
    versions = len(list_missing(state, command)) if isinstance(command, ImportKey) else int(new is not None)
    if isinstance(command, RecoverVersions):
        versions = len(list_absent(state, command))
    adds = isinstance(command, CreateKey) or versions
    owner = state.tenants.get(tenant_of(key_id)) if adds else None
    if owner is None or (isinstance(command, CreateKey) and state.is_taken(key_id)):
        return
    # A key that is replaced still counts until it is erased.
    if key_id not in state.keys or (
        isinstance(command, ImportKey) and command.when_present is WhenPresent.REPLACE
    ):
        _check(owner, "keys", state.keys.counts["tenant"][owner.tenant_id], owner.max_keys)
    if versions:
        _check(owner, "versions", state.versions.counts["tenant"][owner.tenant_id], owner.max_versions, versions)


def check_recoveries(state: State, commands: Iterable[RecoverVersions]) -> None:
    """Refuses with QUOTA_EXCEEDED if the commands together would put a tenant over its quota.

    Each command must recover a different key.
    """
    keys = Counter[str]()
    versions = Counter[str]()
    for command in commands:
        if (tenant_id := tenant_of(command.key_id)) in state.tenants and (absent := list_absent(state, command)):
            keys[tenant_id] += command.key_id not in state.keys
            versions[tenant_id] += len(absent)
    for tenant_id, added in versions.items():
        tenant = state.tenants[tenant_id]
        whole = "the recovery adds"
        if keys[tenant_id]:
            _check(tenant, "keys", state.keys.counts["tenant"][tenant_id], tenant.max_keys, keys[tenant_id], whole)
        _check(tenant, "versions", state.versions.counts["tenant"][tenant_id], tenant.max_versions, added, whole)


def belongs(tenant: TenantRecord, principal: str) -> bool:
    """Returns True if a principal's sessions count towards the tenant's quota."""
    return any_matches(tenant.principals, principal)


def sessions_of(state: State, tenant: TenantRecord) -> int:
    """The number of open sessions whose initiator belongs to the tenant."""
    sessions = state.sessions.counts["initiator"]
    return sum(count for initiator, count in sessions.items() if belongs(tenant, initiator))


def _check(
    tenant: TenantRecord, what: str, used: int, limit: int, added: int = 1, whole: str = "the key has"
) -> None:
    if limit and used + added > limit:
        more = f", and {whole} {added}" if added > 1 else ""
        raise Refusal(
            "QUOTA_EXCEEDED",
            f"tenants/{tenant.tenant_id} has {used} {what} of at most {limit}{more}; "
            "end or destroy some, or ask for a higher quota",
            tenant=tenant.tenant_id,
            quota=what,
            limit=limit,
        )
