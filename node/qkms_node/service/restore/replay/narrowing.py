"""Combines the policies and roles of a backup with later ones: all later denies, and the allows of both."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from qkms.access_patterns import EXTERNAL
from qkms_node.ledger.access.patterns import matches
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
    """Returns `new` without what it allows beyond `old`, and the denies that it loses by that.

    `policies` are narrowed already.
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
        actions, keys = _intersect(old.actions, new.actions), _intersect(old.keys, new.keys)
        grades = tuple(grade for grade in new.grades or old.grades if grade in (old.grades or new.grades))
        if actions and keys and (grades or not (old.grades or new.grades)):
            limited = [rule for rule in (new, old) if rule.per_minute] or [new]
            yield replace(
                new,
                actions=actions,
                keys=keys,
                grades=grades,
                context_keys=tuple(dict.fromkeys(new.context_keys + old.context_keys)),
                per_minute=min(rule.per_minute for rule in limited),
                burst=min(rule.burst for rule in limited),
            )


def _intersect(old: tuple[str, ...], new: tuple[str, ...]) -> tuple[str, ...]:
    """The patterns of each side that a pattern of the other covers. Patterns that only overlap are dropped."""
    kept = tuple(pattern for pattern in new if _is_covered(pattern, old))
    return kept + tuple(pattern for pattern in old if _is_covered(pattern, new) and not _is_covered(pattern, kept))


def _is_covered(pattern: str, others: tuple[str, ...]) -> bool:
    # `*` allows nothing to the clients of another CA.
    return any(
        matches(each, pattern) and each.startswith(EXTERNAL) == pattern.startswith(EXTERNAL) for each in others
    )
