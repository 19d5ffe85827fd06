"""Finds what another state of the ledger has withdrawn, and the state to be restored still allows. Pure.

Audit files expire and have gaps, but the last state of each history stays in the backup folder. A revocation or a
compromise is permanent, so it counts wherever it is found. Other differences need the point where the two states
parted: a token that only the restored state has was revoked if it is from before that point, and is new otherwise.
"""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from msgspec import to_builtins
from msgspec.structs import asdict

from qkms_node.ledger.access.records import PolicyRecord, RoleRecord
from qkms_node.ledger.certificates.matching import find_revocation, format_name
from qkms_node.ledger.certificates.revocations import covers_more
from qkms_node.ledger.history.records import HistoryCause
from qkms_node.ledger.issuers.records import IssuerRecord
from qkms_node.ledger.keys.copies import is_copy, list_namesakes
from qkms_node.ledger.keys.discarding import original_id
from qkms_node.ledger.keys.internal import INTERNAL
from qkms_node.ledger.keys.numbers import iterate_numbers
from qkms_node.ledger.keys.records import KeyRecord, VersionState
from qkms_node.ledger.keys.widening import OF_KMIP, list_widened, read_settings
from qkms_node.ledger.roots.exposure import find_exposed_epoch, get_exposure, is_recorded
from qkms_node.ledger.roots.records import Task
from qkms_node.ledger.sessions.records import SessionState
from qkms_node.ledger.state import State
from qkms_node.service.restore.lost_nodes import LOST_NODE
from qkms_node.service.restore.replay.findings import Check
from qkms_node.service.restore.replay.keys import describe_setting
from qkms_node.service.restore.replay.narrowing import narrow_policy, narrow_role

_RESTART_MS = 2_000
"""A fork point this close to the start of its history is not trusted. It dates from after the election that
followed the loss."""
_ENDED = (VersionState.DESTROY_SCHEDULED, VersionState.DESTROYED)


class Withdrawal(NamedTuple):
    """A difference, with the method, resource and detail of the audit record that would cause it.

    Attributes:
        time_ms: It is 0 if the state does not tell the time.
        ban: For a deny, the role and the policy.
        settings: For a setting of a key, its name and its value in the other state.
        update_ms: For a narrowed role or policy, the time of its last change.
        task: For a withdrawal that cannot be lifted, how the status finds out whether it was repeated.
    """

    method: str
    resource: str
    text: str
    time_ms: int = 0
    principal: str = ""
    detail: dict[str, Any] | None = None
    ban: tuple[RoleRecord, PolicyRecord] | None = None
    settings: Mapping[str, Any] = {}
    update_ms: int = 0
    task: Check | None = None


class _Fork(NamedTuple):
    """The point at which two states parted.

    Both have all changes up to `revision`. They have no change in common that is later than `time_ms`.
    """

    revision: int
    time_ms: int

    def precedes(self, row: PolicyRecord | RoleRecord | IssuerRecord) -> bool:
        # A row that an earlier restore has replayed has the revision of its backup.
        return row.revision > self.revision or row.update_ms > self.time_ms


def compare(own: State, other: State, *, is_clone: bool = False) -> Iterator[Withdrawal]:
    """Yields the withdrawals of `other` that are not in force in `own`, and all its denies since the fork."""
    fork = _find_fork(own, other, is_clone)
    yield from _compare_compromises(own, other)
    yield from _compare_credentials(own, other, fork)
    yield from _compare_access(own, other, fork)
    for key in own.keys.values():
        if key.key_id not in INTERNAL:
            yield from _compare_key(own, other, key, fork)


def _find_fork(own: State, other: State, is_clone: bool) -> _Fork:
    """Each state lists the histories that led to it. If the fork is unknown, every difference counts."""
    common = max(set(own.histories) & set(other.histories), default=0)
    ends = []
    for state in (own, other):
        start = state.histories.get(min((each for each in state.histories if each > common), default=0))
        if start is None:
            ends.append(_Fork(common if is_clone else state.revision, state.time_ms))
        else:
            is_vague = start.cause is HistoryCause.LOSS_ACCEPTED and start.start_ms - start.base_ms < _RESTART_MS
            ends.append(_Fork(common if is_vague else start.base_revision, start.base_ms))
    if is_clone and own.history_id == other.history_id:  # a clone has made a mark when it started
        marks = set(own.branch_marks.values()) ^ set(other.branch_marks.values())
        shared = [number for number, mark in own.branch_marks.items() if mark not in marks]
        ends += (_Fork(common, mark.time_ms) for mark in marks if shared and mark.number > max(shared))
    return _Fork(min(each.revision for each in ends), min(each.time_ms for each in ends))


def _compare_compromises(own: State, other: State) -> Iterator[Withdrawal]:
    held = ((key_id, version) for (key_id, _), version in other.versions.items() if version.compromise_ms)
    for name, mark in (*held, *other.compromises.items()):
        for key_id, version in list_namesakes(own, original_id(name), mark.version):
            is_same = version.create_ms == mark.create_ms or is_copy(mark, version)  # one may have been salted
            if key_id and is_same and version.wrapped and not version.compromise_ms:
                resource = f"keys/{key_id}/versions/{mark.version}"
                detail = {"reason": mark.reason}
                found = Withdrawal(
                    "compromise_version", resource, "compromised", mark.compromise_ms, detail=detail
                )
                yield found._replace(task=(Task.COMPROMISE, key_id, mark.version))


def _compare_credentials(own: State, other: State, fork: _Fork) -> Iterator[Withdrawal]:
    def should_remain(create_ms: int, expire_ms: int) -> bool:
        return create_ms <= fork.time_ms and expire_ms > other.time_ms

    for name, revoked in other.revocations.items():
        known = own.revocations.get(name)
        if revoked.reason != LOST_NODE and (known is None or covers_more(revoked.selector, known.selector)):
            resource = format_name(revoked.selector)
            found = Withdrawal("revoke_certificates", resource, "revoked", revoked.revoke_ms, revoked.revoked_by)
            yield found._replace(task=(Task.REVOKE_CERTIFICATES, name, 0))
    lasting = (name for name, each in own.tokens.items() if should_remain(each.create_ms, each.expire_ms))
    vanished = {name: own.tokens[name] for name in lasting if name not in other.tokens}
    for name, token in vanished.items():
        ends_with_certificate = token.is_login and token.certificate and find_revocation(other, token.certificate)
        if token.parent not in vanished and not ends_with_certificate:
            yield Withdrawal(
                "revoke_token",
                f"tokens/{name}",
                f"taken from {token.principal}",
                task=(Task.REVOKE_CREDENTIAL, name, 0),
            )
    for name, grant in own.grants.items():
        if name not in other.grants and should_remain(grant.create_ms, grant.expire_ms):
            yield Withdrawal(
                "revoke_grant",
                f"grants/{name}",
                f"taken from {grant.grantee}",
                task=(Task.REVOKE_CREDENTIAL, name, 0),
            )
    for name, session in own.sessions.items():
        is_closed = name not in other.sessions or other.sessions[name].state is SessionState.CLOSED
        is_open_here = session.state not in (SessionState.CLOSED, SessionState.EXPIRED)
        if is_closed and is_open_here and should_remain(session.create_ms, session.expire_ms):
            yield Withdrawal("close_session", f"sessions/{name}", "closed")
    if any(name not in other.recovery and each.create_ms <= fork.time_ms for name, each in own.recovery.items()):
        yield Withdrawal("remove_recovery", "recovery", "replaced or removed")
    if is_recorded(own) and min(get_exposure(other).exposed_epoch, own.last_epoch) > find_exposed_epoch(own):
        yield Withdrawal("expose_roots", "roots", "saved without the protection of QKD")


def _compare_access(own: State, other: State, fork: _Fork) -> Iterator[Withdrawal]:
    def pair(table: str) -> Iterator[tuple[str, Any, Any]]:
        """Yields the rows that the other state has changed or deleted since the fork."""
        for name, row in getattr(own, table).items():
            theirs = getattr(other, table).get(name)
            if fork.precedes(theirs) if theirs else row.create_ms <= fork.time_ms:
                yield f"{table}/{name}", row, theirs

    for name, issuer, theirs in pair("issuers"):
        if theirs is None or issuer.create_ms <= fork.time_ms < theirs.create_ms:
            yield Withdrawal("delete_issuer", name, "deleted")
        elif (ends_logins := theirs.generation > issuer.generation) or theirs.settings != issuer.settings:
            detail = {"changes": to_builtins(asdict(theirs.settings)), "revoke_logins": ends_logins}
            yield Withdrawal("update_issuer", name, "changed", theirs.update_ms, detail=detail)
    for name, policy, theirs in pair("policies"):
        if narrow_policy(theirs, policy) != policy:
            yield _build_narrowing("policy", name, theirs)
    for name, role, theirs in pair("roles"):
        if narrow_role(theirs, role, own.policies)[0] != role:
            yield _build_narrowing("role", name, theirs)
    for name, role in other.roles.items():
        for policy in filter(None, map(other.policies.get, role.policies)):
            if (fork.precedes(role) or fork.precedes(policy)) and any(x.effect == "deny" for x in policy.rules):
                text = f"given the denies of policies/{policy.policy_id}, for {', '.join(role.principals)},"
                time_ms = max(role.update_ms, policy.update_ms)
                yield Withdrawal("deny", f"roles/{name}", text, time_ms, ban=(role, policy))
    for path, mount in own.mounts.items():
        if path not in other.mounts and mount.create_ms <= fork.time_ms:
            yield Withdrawal("disable_mount", f"mounts/{path}", "disabled")


def _build_narrowing(kind: str, name: str, theirs: PolicyRecord | RoleRecord | None) -> Withdrawal:
    if theirs is None:
        return Withdrawal(f"delete_{kind}", name, "deleted")
    return Withdrawal(f"update_{kind}", name, "narrowed", update_ms=theirs.update_ms)


def _compare_key(own: State, other: State, key: KeyRecord, fork: _Fork) -> Iterator[Withdrawal]:
    name = f"keys/{key.key_id}"
    theirs = next((each for each in _list_keys(other, key.key_id) if each.create_ms == key.create_ms), None)
    if theirs is not None and theirs.revision <= fork.revision:
        return
    # A discarded key has a `purge_ms` too, but another id.
    is_erased = theirs is not None and theirs.purge_ms and theirs.key_id == key.key_id and not key.purge_ms
    if is_erased:
        yield Withdrawal("erase_key", name, "erased")
    elif not key.delete_ms and (theirs.delete_ms if theirs else key.create_ms <= fork.time_ms):
        yield Withdrawal("delete_key", name, "deleted")
    if theirs is None:
        return
    if theirs.disabled and not (key.disabled or is_erased):
        yield Withdrawal("disable_key", name, "disabled")
    for setting in list_widened(theirs, key):
        if setting == "exportable":  # only KMIP's `extractable` turns it off
            continue
        value = read_settings(theirs)[setting]
        found = Withdrawal("update_key", name, describe_setting(setting, value), settings={setting: value})
        if setting in OF_KMIP:
            found = found._replace(method="change_object", detail={"restrictions": {setting: to_builtins(value)}})
        yield found
    for number in iterate_numbers(own, key.key_id):
        resource = f"{name}/versions/{number}"
        version = own.versions[key.key_id, number]
        if number in (theirs.revoked or ()) and number not in (key.revoked or ()):
            yield Withdrawal("deactivate_version", resource, "deactivated")
        later = other.versions.get((theirs.key_id, number))
        if later is None or later.create_ms != version.create_ms or version.state in _ENDED:
            continue
        if later.state in _ENDED:
            yield Withdrawal("destroy_version", resource, "destroyed")
        elif later.state is VersionState.SUSPENDED and version.state < VersionState.SUSPENDED:
            yield Withdrawal("disable_version", resource, "disabled")


def _list_keys(state: State, key_id: str) -> Iterator[KeyRecord]:
    """Yields the keys that have or had this name."""
    name = original_id(key_id)
    yield from filter(None, (state.keys.get(name), state.tombstones.get(name)))
    yield from (state.keys[each] for each in state.keys.after("", f"{name}~"))
