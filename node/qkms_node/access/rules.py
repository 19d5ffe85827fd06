"""Compiles the access rules from the configuration and the ledger.

No command can change the rules of the configuration. They apply together with the ledger's; a deny in either wins.
Each name tells the origin of a rule: `configuration/rules/0`, `roles/{r}/policies/{p}/rules/0`, `grants/{id}`.
"""

from collections.abc import Sequence
from typing import Protocol

from qkms_node.access.pattern_index import PatternIndex
from qkms_node.access.policy import Grant, Rate, Rule, Rules
from qkms_node.ledger.access.records import GrantRecord, PolicyRecord, RoleRecord, RuleRecord
from qkms_node.ledger.state import State


class ConfiguredRule(Protocol):
    """A rule in the configuration."""

    @property
    def principals(self) -> tuple[str, ...]: ...
    @property
    def actions(self) -> tuple[str, ...]: ...
    @property
    def keys(self) -> tuple[str, ...]: ...
    @property
    def effect(self) -> str: ...


def compile_configured(rules: Sequence[ConfiguredRule]) -> tuple[Rule, ...]:
    """Converts the rules of the configuration."""
    return tuple(
        Rule(f"configuration/rules/{number}", r.principals, r.actions, r.keys, allow=r.effect == "allow")
        for number, r in enumerate(rules)
    )


def compile_rules(fixed: tuple[Rule, ...], admins: tuple[str, ...], state: State) -> Rules:
    """Returns all rules in force. Slow for a large ledger: it is the reference for `Compiler`."""
    given = tuple(rule for role_id in state.roles for rule in compile_role(state, role_id))
    return Rules(fixed + given, tuple(map(_grant, state.grants.values())), admins)


def compile_role(state: State, role_id: str) -> tuple[Rule, ...]:
    """Returns the rules that a role assigns."""
    role = state.roles[role_id]
    policies = (state.policies[policy_id] for policy_id in dict.fromkeys(role.policies))
    return tuple(_rule(role, each, number, rule) for each in policies for number, rule in enumerate(each.rules))


class Compiler:
    """Compiles the rules that concern one principal. The cost does not depend on the roles of others."""

    def __init__(self, rules: Sequence[ConfiguredRule], admins: Sequence[str]) -> None:
        self.configured = PatternIndex(compile_configured(rules), lambda rule: rule.principals)
        self._admins = tuple(admins)
        self._revision = -1
        self._roles: dict[str, tuple[Rule, ...]] = {}  # so that principals share the rules of a role

    def compile(self, state: State, principal: str) -> Rules:
        """Returns its rules and grants, and the rules of its grantors, which decide what a grant allows."""
        if state.access_revision != self._revision:
            self._revision = state.access_revision
            self._roles = {}
        grants = tuple(_grant(state.grants[name]) for name in sorted(state.grants.by_grantee.get(principal, ())))
        names = dict.fromkeys((principal, *(grant.grantor for grant in grants)))
        rules = list({rule.name: rule for name in names for rule in self.configured.find(name)}.values())
        for role_id in sorted({role_id for name in names for role_id in state.roles.by_principal.find(name)}):
            if role_id not in self._roles:
                self._roles[role_id] = compile_role(state, role_id)
            rules += self._roles[role_id]
        return Rules(tuple(rules), grants, self._admins)

    def list_principals(self, state: State) -> set[str]:
        """Returns every principal, or pattern of principals, that the configuration, a role or a grant names."""
        holders = (*self.configured.items, *state.roles.values())
        named = {pattern for each in holders for pattern in each.principals}  # type: ignore[attr-defined]
        return named.union(self._admins, (grant.grantee for grant in state.grants.values()))


def _rule(role: RoleRecord, policy: PolicyRecord, number: int, record: RuleRecord) -> Rule:
    return Rule(
        f"roles/{role.role_id}/policies/{policy.policy_id}/rules/{number}",
        role.principals,
        record.actions,
        record.keys,
        allow=record.effect == "allow",
        context_keys=record.context_keys,
        grades=record.grades,
        rate=Rate(record.per_minute, record.burst) if record.per_minute else None,
        own_keys=bool(record.own_keys),
        creators=record.creators or (),
    )


def _grant(record: GrantRecord) -> Grant:
    return Grant(
        f"grants/{record.grant_id}",
        record.grantor,
        record.grantee,
        record.actions,
        record.keys,
        record.expire_ms,
        record.context_keys,
    )
