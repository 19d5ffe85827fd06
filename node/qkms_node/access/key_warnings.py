"""Reports access rules that are valid, but do not fit the keys that exist. Pure."""

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice

from qkms.key_ids import OBJECT_PREFIX, join_object_id
from qkms.sentences import Text, add_setting
from qkms_node.access.pattern_index import PatternIndex
from qkms_node.access.policy import Call, Rule, Rules, holds, rule_mismatch
from qkms_node.ledger.access.patterns import allows_key, any_matches
from qkms_node.ledger.access.records import PolicyRecord, RuleRecord
from qkms_node.ledger.state import State

MAX_COMPARED = 100
"""Keys that a pattern is compared with, and principals that are compared with each other."""
MAX_NAMED = 3

_REACHING = ("keys.export", "keys.destroy", "crypto.decrypt")
_UNIQUE = "00000000-0000-4000-8000-000000000000"


def list_capitalized(policy: PolicyRecord) -> Iterator[tuple[str, str]]:
    """Yields each key pattern with capital letters in the policy's allow rules, as (location, pattern)."""
    for number, rule in enumerate(policy.rules):
        for pattern in rule.keys if rule.effect == "allow" else ():
            if pattern != pattern.lower() and "/" not in pattern:
                yield f"policies/{policy.policy_id}: rules[{number}].keys", pattern


def check_capitals(state: State, where: str, pattern: str) -> str:
    """Returns a warning if the pattern of an allow matches no key, but would in lower case."""

    def finds(wanted: str) -> bool:
        names = state.keys.after("", wanted.partition("*")[0])
        return any(allows_key(wanted, name) for name in islice(names, MAX_COMPARED))

    if not finds(pattern.lower()) or finds(pattern):
        return ""
    return add_setting(
        where, Text(f"{pattern!r} matches no key, because case matters", f"did you mean {pattern.lower()!r}?")
    )


def describe_ownerless(count: int) -> str:
    """The warning about KMIP objects that rules with `own_keys` do not cover."""
    effect = (
        "no rule with --own-keys lets a client use them. "
        "Assign one with `qkms keys update KEY --creator PRINCIPAL`"
    )
    message = f"KMIP objects without a creator: {count}; {effect}"
    return Text(f"the number of KMIP objects without a creator is {count}", effect, message=message)


def check_shared_objects(
    rules: Iterable[Rule], tenants: Collection[str], rules_of: Callable[[str], Rules]
) -> list[str]:
    """Returns a warning if `rules` let several principals read or destroy each other's KMIP objects.

    `rules_of` returns all rules of a principal, so that its deny rules are taken into account.
    """
    index = PatternIndex(filter(is_unconditional, rules), lambda rule: rule.keys)
    names: set[str] = set()
    for tenant in ("", *tenants) if index.items else ():
        uid = join_object_id(tenant, _UNIQUE)
        found = ((r.name, p) for r in index.find(uid) for p in r.principals if _reaches(rules_of, r, p, uid))
        reaching = set(islice(found, MAX_COMPARED))
        principals = {pattern for _, pattern in reaching}
        if len(principals) > 1 or any("*" in pattern for pattern in principals):
            names.update(name for name, _ in reaching)
        if len(names) > MAX_NAMED:
            break
    if not names:
        return []
    named = ", ".join(sorted(names)[:MAX_NAMED]) + (" and more" if len(names) > MAX_NAMED else "")
    return [f"KMIP objects are open to several principals by {named}, which should have --own-keys"]


def is_unconditional(rule: Rule) -> bool:
    """Whether a rule allows something on the keys of others."""
    return rule.allow and not rule.own_keys


def names_objects(rule: Rule | RuleRecord) -> bool:
    """Whether a rule is written for KMIP objects."""
    return any(OBJECT_PREFIX.rstrip("-") in pattern for pattern in rule.keys)


def _reaches(rules_of: Callable[[str], Rules], rule: Rule, pattern: str, uid: str) -> bool:
    """Whether the rule lets principals of this pattern, other than admins, read or destroy another's object."""
    calls = (Call(pattern, action, uid, creator="") for action in _REACHING)
    if not (matching := [call for call in calls if not rule_mismatch(rule, call)]):
        return False
    rules = rules_of(pattern)
    return not any_matches(rules.admins, pattern) and any(holds(rules, call) for call in matching)
