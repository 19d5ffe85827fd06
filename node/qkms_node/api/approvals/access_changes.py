"""Tells an approver what a change of a policy or role adds and removes. Pure.

The request has only the new content, so a deny that it drops would otherwise be invisible.
"""

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from qkms.v1.common_pb2 import Grade
from qkms_node.api.approvals.description import quote_all
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.state import State


def compare_policy(state: State, policy_id: str, rules: Sequence[RuleRecord]) -> Iterator[str]:
    """Yields the differences between a policy's present rules and these, and whom they concern."""
    old = policy.rules if (policy := state.policies.get(policy_id)) else ()
    yield from (f"this REMOVES: {_describe(rule)}" for rule in _subtract(old, rules))
    yield from (f"this ADDS: {_describe(rule)}" for rule in _subtract(rules, old))
    holders = {each for role in state.roles.values() if policy_id in role.policies for each in role.principals}
    yield f"roles give this policy to {quote_all(sorted(holders)) or 'nobody'}"


def compare_role(state: State, role_id: str, principals: Sequence[str], names: Iterable[str]) -> Iterator[str]:
    """Yields the rules that each principal loses or gains, if a role gets these principals and policies."""
    role = state.roles.get(role_id)
    old: dict[str, Sequence[str]] = dict.fromkeys(role.policies, role.principals) if role else {}
    new = {name.removeprefix("policies/"): principals for name in names}
    for change, first, second in (("REMOVES from", old, new), ("ADDS for", new, old)):
        for policy_id, holders in first.items():
            who = quote_all(each for each in holders if each not in second.get(policy_id, ()))
            if who and (policy := state.policies.get(policy_id)):
                yield from (f"this {change} {who}: {_describe(rule)}" for rule in policy.rules)
            elif who:
                yield f"this {change} {who}: UNKNOWN rules, as there is no policy {quote_all([policy_id])} yet"


def _subtract(rules: Sequence[RuleRecord], others: Sequence[RuleRecord]) -> Iterator[RuleRecord]:
    """Yields the rules without the actions that `others` have with the same effect, keys and conditions."""
    for rule in rules:
        kept = {
            action for each in others if replace(each, actions=rule.actions) == rule for action in each.actions
        }
        if actions := tuple(action for action in rule.actions if action not in kept):
            yield replace(rule, actions=actions)


def _describe(rule: RuleRecord) -> str:
    parts = [
        f"{rule.effect} {quote_all(rule.actions)} on {'ALL KEYS' if '*' in rule.keys else quote_all(rule.keys)}"
    ]
    if rule.own_keys:
        parts.append("only own keys" + (f" and those of {quote_all(rule.creators)}" if rule.creators else ""))
    if rule.context_keys:
        parts.append(f"only with the context {quote_all(rule.context_keys)}")
    if rule.grades:
        parts.append(
            f"only with the grade {' or '.join(Grade.Name(Grade.ValueType(each)) for each in rule.grades)}"
        )
    if rule.per_minute:
        parts.append(f"at most {rule.per_minute} calls a minute, in bursts of {rule.burst}")
    return "; ".join(parts)
