"""Combines the policies and roles of a backup with their later forms.

The result has all later denies, but allows only what both the backup and the later form allow.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence

from msgspec import UNSET
from msgspec.structs import replace

from qkms.access_patterns import covers_action, covers_key, covers_principal
from qkms_node.ledger.access.records import PolicyRecord, RoleRecord, RuleRecord

Policies = Mapping[str, PolicyRecord]


def narrow_policy(old: PolicyRecord | None, new: PolicyRecord) -> PolicyRecord:
    """Returns `new` without what it allows beyond `old`."""
    allowed = [rule for rule in old.rules if _allows(rule)] if old else []
    rules: list[RuleRecord] = []
    for rule in new.rules:
        common = list(_intersect_rules(allowed, rule)) if _allows(rule) else [rule]
        rules += [rule] if rule in common else [each for each in dict.fromkeys(common) if each not in rules]
    return replace(new, rules=tuple(rules))


def narrow_role(
    old: RoleRecord | None, new: RoleRecord, policies: Policies
) -> tuple[RoleRecord, tuple[RuleRecord, ...]]:
    """Returns the role `new`, reduced so that it allows no more than `old` did.

    Reducing a role removes policies or principals, and with them denies. So it also returns the denies that no
    longer apply to all principals of `new`. The `policies` must have been narrowed already.
    """
    named = [name for name in new.policies if name in policies]
    allowing = {name for name in named if any(map(_allows, policies[name].rules))}
    common = allowing.intersection(old.policies) if old else set()
    principals = _intersect(old.principals, new.principals) if old and common else new.principals
    kept = tuple(name for name in named if name in common or name not in allowing)
    affected = named if principals != new.principals else [name for name in named if name not in kept]
    denies = tuple(rule for name in affected for rule in policies[name].rules if not _allows(rule))
    return replace(new, principals=principals, policies=kept), denies


def _allows(rule: RuleRecord) -> bool:
    return rule.effect == "allow"


def _intersect_rules(allowed: list[RuleRecord], new: RuleRecord) -> Iterator[RuleRecord]:
    for old in allowed:
        actions = _intersect(old.actions, new.actions, covers_action)
        keys = _intersect(old.keys, new.keys, covers_key)
        grades = tuple(grade for grade in new.grades or old.grades if grade in (old.grades or new.grades))
        if actions and keys and (grades or not (old.grades or new.grades)):
            limited = [rule for rule in (new, old) if rule.per_minute] or [new]
            shared = [rule.creators or () for rule in (old, new) if rule.own_keys]
            yield replace(
                new,
                actions=actions,
                keys=keys,
                grades=grades,
                context_keys=tuple(dict.fromkeys(new.context_keys + old.context_keys)),
                per_minute=min(rule.per_minute for rule in limited),
                burst=min(rule.burst for rule in limited),
                own_keys=new.own_keys or old.own_keys,
                creators=(_intersect(shared[0], shared[-1]) if shared else ()) or UNSET,
            )


def _intersect(
    old: tuple[str, ...], new: tuple[str, ...], covers: Callable[[Sequence[str], str], bool] = covers_principal
) -> tuple[str, ...]:
    """The patterns of each side that a pattern of the other covers. Patterns that only overlap are dropped."""
    kept = tuple(pattern for pattern in new if covers(old, pattern))
    return kept + tuple(pattern for pattern in old if covers(new, pattern) and not covers(kept, pattern))
