"""Lists who may do what, by putting calls to the code that decides on real ones. Pure.

Each rule suggests the calls that it could allow or deny, and `decide` has the last word on each. A pattern takes
part as if it were a name. For example, a rule allows `service/*` to decrypt with `pay.*`, and so suggests a call
of the principal `service/*` with the key `pay.*`. A deny for `*` matches that call, so the allow is not listed. A
deny for `service/batch` does not match it. That deny is listed beside the allow, and wins for this one service.

A suggested call meets the conditions of its rule, such as the names in the context, because a caller can choose to
meet them. The conditions are listed with the permission.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from qkms.access_patterns import (
    ACTIONS,
    ALLOWED_BY_DEFAULT,
    CONTEXT_ACTIONS,
    KEYLESS_ACTIONS,
    find_scope,
    match_actions,
)
from qkms_node.access.policy import (
    MANAGES_ACCESS,
    Call,
    Decision,
    Grant,
    Reason,
    Rule,
    Rules,
    decide,
    grant_mismatch,
    rule_mismatch,
)
from qkms_node.keys.grade import Grade
from qkms_node.ledger.access.patterns import matches

Source = Rule | Grant
_ADMIN = "configuration/admin"
_DEFAULT = Rule("default", ("*",), tuple(sorted(ALLOWED_BY_DEFAULT)))


@dataclass(frozen=True)
class Question:
    """The calls to list. An empty field stands for all principals, all actions or all keys."""

    principal: str = ""
    action: str = ""
    key_id: str = ""


@dataclass(frozen=True)
class Permission:
    """What one rule or grant allows or denies to a principal. Its principal, actions and keys may be patterns."""

    principal: str
    allow: bool
    actions: tuple[str, ...]
    keys: tuple[str, ...]
    rule: str
    conditions: tuple[str, ...] = ()


@dataclass(frozen=True)
class Facts:
    """What a decision depends on besides the rules and the call.

    Attributes:
        find_creator: Returns the `creator` of a call with this key.
        confine: Applies the limits of witnesses and platform identities to a decision.
    """

    now_ms: int
    find_creator: Callable[[str], str | None]
    confine: Callable[[Call, Decision], Decision] = lambda _, decision: decision


def list_sources(rules: Rules, principal: str, *, is_pattern: bool) -> list[Source]:
    """Returns the rules and grants that apply to a principal, by name, with the admins and defaults as rules.

    With `is_pattern`, only those count that name exactly this pattern. A rule for `service/*` would otherwise be
    listed again for every service that another rule names.
    """
    names = str.__eq__ if is_pattern else matches
    known = (*rules.rules, Rule(_ADMIN, rules.admins, MANAGES_ACCESS), _DEFAULT)
    sources: list[Source] = [rule for rule in known if any(names(each, principal) for each in rule.principals)]
    sources += (grant for grant in rules.grants if grant.grantee == principal)
    return sorted(sources, key=lambda source: source.name)


def list_callers(source: Source, pattern: str, creator: str | None) -> list[str]:
    """Returns whom to ask about in place of a pattern. A rule for own keys may allow only the key's creator."""
    is_owner = isinstance(source, Rule) and source.own_keys and creator and matches(pattern, creator)
    return list(dict.fromkeys((pattern, creator))) if is_owner and creator else [pattern]


def list_permissions(rules: Rules, source: Source, question: Question, facts: Facts) -> list[Permission]:
    """Returns what one rule or grant gives to the question's principal, or denies it.

    `rules` must be those of that principal. Keys that get the same actions and conditions share one permission.
    """
    allow = isinstance(source, Grant) or source.allow
    named = frozenset[str]().union(*map(match_actions, source.actions))
    asked = named & {question.action} if question.action else named
    keys_by_outcome: dict[tuple[tuple[str, ...], tuple[str, ...]], list[str]] = defaultdict(list)
    for key_id in (question.key_id,) if question.key_id else source.keys:
        possible = asked & find_scope(key_id)
        creator = facts.find_creator(key_id)
        actions_by_conditions: dict[tuple[str, ...], set[str]] = defaultdict(set)
        for action in sorted(possible):
            call = Call(question.principal, action, "" if action in KEYLESS_ACTIONS else key_id, creator=creator)
            if (conditions := _find_conditions(rules, source, call, facts)) is not None:
                actions_by_conditions[conditions].add(action)
        for conditions, actions in actions_by_conditions.items():
            shown = (question.action,) if question.action else _abridge(source.actions, actions, possible)
            keys_by_outcome[shown, conditions] += [] if actions <= KEYLESS_ACTIONS else [key_id]
    return [
        Permission(question.principal, allow, actions, tuple(keys), source.name, conditions)
        for (actions, conditions), keys in keys_by_outcome.items()
    ]


def _find_conditions(rules: Rules, source: Source, call: Call, facts: Facts) -> tuple[str, ...] | None:
    """Returns the conditions under which the source has its effect on the call, or None if it has none."""
    if isinstance(source, Grant):
        return _find_conditions_of_grant(rules, source, call, facts)
    call = _meet_conditions(source, call)
    if rule_mismatch(source, call):
        return None
    decision = decide(rules, call, facts.now_ms)
    if source.allow:
        decision = facts.confine(call, decision)
    if decision.allowed != source.allow or (source.name == _ADMIN and decision.reason is not Reason.ADMIN):
        return None
    return tuple(_describe_conditions(source, call, decision))


def _find_conditions_of_grant(rules: Rules, grant: Grant, call: Call, facts: Facts) -> tuple[str, ...] | None:
    """A grant works only through a rule of its grantor, whose conditions apply too."""
    end = datetime.fromtimestamp(grant.expire_ms // 1000, UTC)
    for rule in rules.list_candidates(call, allow=True):
        met = _meet_conditions(rule, replace(call, context_keys=frozenset(grant.context_keys)))
        if rule_mismatch(rule, replace(met, principal=grant.grantor)):
            continue
        decision = facts.confine(met, decide(rules, met, facts.now_ms))
        if decision.allowed and not grant_mismatch(rules, grant, met, facts.now_ms):
            granted = f"granted by {grant.grantor} until {end:%Y-%m-%d %H:%M:%S} UTC"
            return granted, *_describe_conditions(rule, met, decision)
    return None


def _meet_conditions(rule: Rule, call: Call) -> Call:
    """A version of any grade may be named or come later, so the grade of the primary version does not count."""
    grade = rule.grades[0] if rule.grades and call.key_id else 0
    names = call.context_keys.union(rule.context_keys) if call.action in CONTEXT_ACTIONS else frozenset()
    return replace(call, context_keys=names, grade=grade)


def _describe_conditions(rule: Rule, call: Call, decision: Decision) -> Iterator[str]:
    if call.context_keys:
        yield f"context {', '.join(sorted(call.context_keys))}"
    if rule.grades:
        yield f"grade {', '.join(Grade(each).name for each in rule.grades)}"
    if rule.own_keys:
        yield f"own keys and those of {', '.join(rule.creators)}" if rule.creators else "own keys"
    if rule.rate and decision.limits:
        yield f"{rule.rate.per_minute}/min, burst {rule.rate.burst}"


def _abridge(patterns: Iterable[str], actions: set[str], possible: frozenset[str]) -> tuple[str, ...]:
    """Returns the actions, with a pattern in place of each group of them that is complete.

    If a deny takes `keys.export` from a rule for `*`, the result has `crypto.*` and so on, but names each of the
    other actions of `keys`.
    """
    areas = sorted({f"{action.partition('.')[0]}.*" for action in actions})
    shown = []
    left = set(actions)
    for pattern in (*patterns, *areas):
        matched = match_actions(pattern) & (possible if pattern in patterns else ACTIONS)
        if matched & left and matched <= actions:
            shown.append(pattern)
            left -= matched
    return tuple(sorted((*shown, *left)))
