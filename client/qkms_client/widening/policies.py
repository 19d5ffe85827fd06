"""Finds the ways in which an update of a policy or a role may allow a call that was refused.

Other policies are not considered: they may still refuse the call, or have allowed it before.
"""

from collections.abc import Callable, Iterator, Sequence

from qkms.access_patterns import ALLOWED_BY_DEFAULT, covers, covers_key, covers_principal, match_actions
from qkms_client.types.access import Rule


def compare_rules(old: Sequence[Rule], new: Sequence[Rule]) -> Iterator[str]:
    """Describes the denies that are dropped, and the allows that are new or lose a condition."""
    for rule in old:
        if not rule.allow and not _is_covered(rule, new, _denies):
            yield f"drops or narrows its rule: {describe_rule(rule)}"
        for action in _list_limited_defaults(rule):
            if not any(action in _list_limited_defaults(each) for each in new):
                yield f"drops its rate limit on {action}, which is allowed by default"
    for rule in new:
        if rule.allow and not _is_covered(rule, old, _allows):
            earlier = [each for each in old if each.allow and _expand(each) & _expand(rule)]
            was = f", in place of: {' and '.join(map(describe_rule, earlier))}" if earlier else ""
            yield f"gains the rule: {describe_rule(rule)}{was}"


def compare_role(
    old_principals: Sequence[str],
    old_policies: Sequence[str],
    principals: Sequence[str],
    policies: Sequence[str],
    read: Callable[[str], Sequence[Rule] | None],
) -> Iterator[str]:
    """Describes who gains an allow or loses a deny. `read`: the rules of a policy; None if they are unknown."""
    policies = [f"policies/{each.removeprefix('policies/')}" for each in policies]
    joining = [each for each in principals if not covers_principal(old_principals, each)]
    leaving = [each for each in old_principals if not covers(principals, each)]
    for name in old_policies:
        if losing := leaving if name in policies else old_principals:
            rules = read(name)
            who = ", ".join(losing)
            if rules is None:
                yield f"no longer applies {name} to {who}; its rules cannot be read, and may deny something"
            for rule in rules or ():
                if not rule.allow or _list_limited_defaults(rule):
                    yield f"no longer applies to {who} this rule of {name}: {describe_rule(rule)}"
    for name in policies:
        gaining = joining if name in old_policies else principals
        if gaining and ((rules := read(name)) is None or any(rule.allow for rule in rules)):
            yield f"gives {name} to {', '.join(gaining)}"


def describe_rule(rule: Rule) -> str:
    """A rule in one line."""
    text = f"{'allow' if rule.allow else 'deny'} {','.join(rule.actions)} on {','.join(rule.keys)}"
    return f"{text} ({conditions})" if (conditions := describe_conditions(rule)) else text


def describe_conditions(rule: Rule) -> str:
    """The conditions of a rule; empty if it has none."""
    parts = ["own keys"] if rule.own_keys else []
    parts += [f"also those of {','.join(rule.creators)}"] if rule.creators else []
    parts += [f"context {','.join(rule.context_keys)}"] if rule.context_keys else []
    parts += [f"grade {','.join(str(grade) for grade in rule.grades)}"] if rule.grades else []
    if rule.rate_limit:
        parts.append(f"{rule.rate_limit.per_minute}/min, burst {rule.rate_limit.burst}")
    return "; ".join(parts)


def _is_covered(rule: Rule, others: Sequence[Rule], includes: Callable[[Rule, Rule, str], bool]) -> bool:
    """Whether the other rules together have the rule's effect on each of its actions and keys."""
    return all(
        _expand(rule).issubset(action for each in others if includes(each, rule, key) for action in _expand(each))
        for key in rule.keys
    )


def _expand(rule: Rule) -> frozenset[str]:
    return frozenset[str]().union(*map(match_actions, rule.actions))


def _denies(other: Rule, _: Rule, key: str) -> bool:
    if other.allow or key == "*":  # only * covers the actions without a key
        return not other.allow and "*" in other.keys
    if "/" in key:  # the ids of SAEs have a case
        return covers(other.keys, key)
    return covers([each.lower() for each in other.keys], key.lower())


def _allows(other: Rule, rule: Rule, key: str) -> bool:
    return other.allow and covers_key(other.keys, key) and _keeps_conditions(other, rule)


def _keeps_conditions(old: Rule, new: Rule) -> bool:
    was = old.rate_limit
    now = new.rate_limit
    return (
        set(old.context_keys) <= set(new.context_keys)
        and (not old.grades or (bool(new.grades) and set(new.grades) <= set(old.grades)))
        and (not old.own_keys or (new.own_keys and all(covers(old.creators, each) for each in new.creators)))
        and (was is None or (now is not None and now.per_minute <= was.per_minute and now.burst <= was.burst))
    )


def _list_limited_defaults(rule: Rule) -> list[str]:
    """For these actions, an allow with a rate limit is a restriction."""
    return sorted(ALLOWED_BY_DEFAULT.intersection(rule.actions)) if rule.rate_limit else []
