"""Replays changes of policies and roles, and keeps of the result what `narrowing` allows."""

import hashlib
from collections.abc import Mapping
from typing import Annotated

import msgspec

from qkms.audit import AuditBroken
from qkms_node.keys.grade import Grade
from qkms_node.ledger.access.records import PolicyRecord, RoleRecord, RuleRecord
from qkms_node.ledger.state import State
from qkms_node.service.restore.replay.findings import Finding, Findings
from qkms_node.service.restore.replay.narrowing import narrow_policy, narrow_role
from qkms_node.service.restore.replay.records import MAX_TIME_MS, Mutation

_GRADES = {grade.value: grade.name for grade in Grade}


class _Policy(msgspec.Struct):
    description: str
    rules: tuple[RuleRecord, ...]


class _Role(msgspec.Struct):
    description: str
    principals: Annotated[tuple[str, ...], msgspec.Meta(max_length=1_000)]
    policies: tuple[str, ...]


class AccessReplay:
    """Changes the policies and roles of `state`."""

    METHODS = frozenset(f"{verb}_{kind}" for verb in ("create", "update", "delete") for kind in ("policy", "role"))

    def __init__(self, state: State) -> None:
        self._state = state
        # These copies follow the log exactly. Only `finish` changes the state.
        self.policies = dict(state.policies.items())
        self.roles = dict(state.roles.items())
        self._times: dict[str, int] = {}
        self._unknown: dict[str, str] = {}

    def apply(self, record: Mutation) -> None:
        """Raises AuditBroken."""
        verb, kind = record.method.split("_")
        name = record.resource_id
        table = self.policies if kind == "policy" else self.roles
        self._times[record.resource] = record.time_ms
        self._unknown.pop(record.resource, None)
        old = table.get(name)
        times = old.create_ms if old else record.time_ms, record.time_ms, self._state.revision
        if verb == "delete":
            table.pop(name, None)
        elif kind == "policy" and (policy := record.read_detail(_Policy)):
            if not all(0 <= n <= MAX_TIME_MS for r in policy.rules for n in (r.per_minute, r.burst, *r.grades)):
                raise AuditBroken(record.n, "has an invalid detail: a number is out of range")
            self.policies[name] = PolicyRecord(name, policy.description, policy.rules, *times)
        elif kind == "role" and (role := record.read_detail(_Role)):
            self.roles[name] = RoleRecord(name, role.description, role.principals, role.policies, *times)
        else:
            self._unknown[record.resource] = f"{verb}d"

    def finish(self, findings: Findings) -> None:
        """Puts the result into the state, and reports the difference from the backup."""
        state = self._state
        policies = {name: narrow_policy(state.policies.get(name), new) for name, new in self.policies.items()}
        policies = {name: policy for name, policy in policies.items() if policy.rules or name in state.policies}
        roles: dict[str, RoleRecord] = {}
        bans: dict[str, PolicyRecord] = {}
        for name, new in self.roles.items():
            role, denies = narrow_role(state.roles.get(name), new, policies)
            if role.policies or name in state.roles:
                roles[name] = role
            if denies:  # a role cannot deny to more principals than it allows to
                extra = f"denies-{hashlib.sha256(f'{name}/{new.update_ms}'.encode()).hexdigest()[:12]}"
                about = f"the denies of roles/{name}"
                times = (new.update_ms, new.update_ms, state.revision)
                bans[extra] = PolicyRecord(extra, about, denies, *times)
                roles[extra] = RoleRecord(extra, about, new.principals, (extra,), *times)
        policies |= bans
        self._report("policies", state.policies, self.policies, policies, findings)
        self._report("roles", state.roles, self.roles, roles, findings)
        for resource, verb in self._unknown.items():
            text = f"{verb}, but the log lacks its content; if it banned somebody or narrowed access, repeat that"
            findings.unapplied.append(Finding(resource, text, self._times[resource]))
        state.policies.become(policies)
        state.roles.become(roles)

    def _report(
        self,
        collection: str,
        before: Mapping[str, PolicyRecord | RoleRecord],
        logged: Mapping[str, PolicyRecord | RoleRecord],
        after: Mapping[str, PolicyRecord | RoleRecord],
        findings: Findings,
    ) -> None:
        for name in sorted({*before, *logged, *after}):
            resource = f"{collection}/{name}"
            old, wanted, new = (describe_access(table.get(name)) for table in (before, logged, after))
            time_ms = self._times.get(resource) or (after.get(name) or logged[name]).update_ms
            if new != old:
                findings.applied.append(Finding(resource, new or "deleted", time_ms))
            if wanted and wanted != new and resource not in self._unknown:
                findings.lost.append(Finding(resource, wanted, time_ms))


def describe_access(record: PolicyRecord | RoleRecord | None) -> str:
    """The content, in enough detail to type it again; empty for None."""
    if record is None:
        return ""
    if isinstance(record, RoleRecord):
        return f"assigns {', '.join(record.policies) or 'nothing'} to {', '.join(record.principals) or 'nobody'}"
    return "; ".join(map(_describe_rule, record.rules)) or "has no rules"


def _describe_rule(rule: RuleRecord) -> str:
    parts = [f"{rule.effect} {', '.join(rule.actions)} on {', '.join(rule.keys)}"]
    if rule.own_keys:
        parts.append(f"if created by {' or '.join(('the caller', *(rule.creators or ())))}")
    if rule.context_keys:
        parts.append(f"with context {', '.join(rule.context_keys)}")
    if rule.grades:
        parts.append(f"for grades {', '.join(_GRADES.get(grade, str(grade)) for grade in rule.grades)}")
    if rule.per_minute:
        parts.append(f"at rate {rule.per_minute}:{rule.burst}")
    return " ".join(parts)
