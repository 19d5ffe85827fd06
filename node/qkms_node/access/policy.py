"""Decides by rules whether a principal may perform an action on a resource; denies by default. Pure.

A rule matches a call if its principals, actions, keys and conditions match. The first of these steps that applies
decides:

1. An admin may always manage access, so that nobody can lock everybody out.
2. A matching deny wins: adding a deny never widens access.
3. A matching allow allows the call: adding an allow never narrows access. If all matching allows
   have a rate limit, one of them must have a token left.
4. A grant allows what its grantor may currently do by rules, and no more.
5. Otherwise the call is denied, unless every client needs it (ALLOWED_BY_DEFAULT).

For example, one rule allows Alice `crypto.*` on `pay*`, and another denies her `crypto.decrypt` on `payroll`. She
may decrypt with `payments` (step 3), but not with `payroll` (step 2), nor with `orders` (step 5). If she grants
Bob decryption with `payments`, he may use it (step 4), but only until the grant expires or she loses her own rule.

A rule for some keys covers only actions on those keys. An action that concerns no key needs a rule with keys `*`,
except for listings, which decide separately for each key shown.

Another CA can give its clients any name. So such clients are never admins, and a rule allows them something, even
a login, only through a pattern that begins with `external:`.

Only a rule that allows can have conditions: context keys, grades, own keys, or a rate limit. An unknown value does
not satisfy a condition, so an action without a context fails a condition on context keys. A key that does not
exist counts as the caller's own, so that the caller can create it, or learn that it is missing.

The order in which rules are written is irrelevant. If several match, the decision names the first in alphabetical
order, and prefers one that is not limited to own keys. `access.rules` loads the rules, and `access.rate` counts
tokens.

The time of a decision depends on how many rules match, not on how many there are.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import cached_property

from qkms.access_patterns import ALLOWED_BY_DEFAULT, EXTERNAL, PAIRS, PART_OF, PARTNERS
from qkms_node.access.pattern_index import PatternIndex
from qkms_node.ledger.access.ownership import is_owner
from qkms_node.ledger.access.patterns import allows_key, any_matches, denies_key, may_deny_prefix
from qkms_node.ledger.command import Ownership

MANAGES_ACCESS = (
    "policies.*",
    "roles.*",
    "tenants.*",
    "issuers.*",
    "grants.*",
    "certificates.list",
    "certificates.revoke",
)
"""Actions that an admin may always perform."""

FILTERED = ("keys.list", "keys.watch", "keys.import", "keys.usage")
"""Actions whose first check names no key, and passes for whoever may perform them on some key.

A listing then shows each caller only its keys, and an import checks its key later.
"""

MAX_INDEXES = 256
"""How many indexes a principal's rules keep. There is one for each action and effect that was asked about."""


@dataclass(frozen=True)
class Rate:
    """A token bucket with at most `burst` tokens, refilled at `per_minute`."""

    per_minute: int
    burst: int


@dataclass(frozen=True)
class Rule:
    """One access rule. Its principals, actions, keys and creators are patterns, in which `*` matches any text.

    Attributes:
        name: Where the rule comes from, as decisions and audit records show it.
        context_keys: The names that the call's encryption context must have.
        grades: The numbers of the grades that the key version may have. If it is empty, any grade will do.
        own_keys: Whether the rule covers only keys that the caller, or one of `creators`, has created.
    """

    name: str
    principals: tuple[str, ...]
    actions: tuple[str, ...]
    keys: tuple[str, ...] = ("*",)
    allow: bool = True
    context_keys: tuple[str, ...] = ()
    grades: tuple[int, ...] = ()
    rate: Rate | None = None
    own_keys: bool = False
    creators: tuple[str, ...] = ()


@dataclass(frozen=True)
class Grant:
    """Permissions that `grantor` delegates to `grantee` until `expire_ms`.

    Its actions and keys are exact names, not patterns.
    """

    name: str
    grantor: str
    grantee: str
    actions: tuple[str, ...]
    keys: tuple[str, ...]
    expire_ms: int
    context_keys: tuple[str, ...] = ()


@dataclass(frozen=True)
class Call:
    """The facts of a call that a decision depends on.

    Attributes:
        key_id: The key, or nothing if the action concerns no key.
        grade: The grade of the key version, or 0 if it is unknown.
        creator: Who created the key. It is empty if nobody was recorded, and None if there is no such key.
    """

    principal: str
    action: str
    key_id: str = ""
    context_keys: frozenset[str] = frozenset()
    grade: int = 0
    creator: str | None = None


@dataclass(frozen=True)
class Rules:
    """The rules, grants and admins that apply to a caller, with indexes that find those for one key quickly."""

    rules: tuple[Rule, ...] = ()
    grants: tuple[Grant, ...] = ()
    admins: tuple[str, ...] = ()
    _indexes: dict[tuple[str, bool], PatternIndex[Rule]] = field(default_factory=dict, init=False, compare=False)

    def list_candidates(self, call: Call, *, allow: bool) -> Iterator[Rule]:
        """Yields the allows or the denies that may match the call's action and key, the preferred ones first.

        The index ignores case, principals and conditions, so check each rule with `rule_mismatch`.
        """
        index = self._indexes.get((call.action, allow))
        if index is None:
            if len(self._indexes) >= MAX_INDEXES:
                self._indexes.clear()
            chosen = (r for r in self.rules if r.allow is allow and _names_action(r, call.action))
            ordered = sorted(chosen, key=lambda rule: (rule.own_keys, rule.name))
            index = self._indexes[call.action, allow] = PatternIndex(ordered, lambda r: map(str.lower, r.keys))
        return index.find(call.key_id.lower()) if call.key_id else iter(index.items)

    @cached_property
    def grants_by_key(self) -> PatternIndex[Grant]:
        """An index that finds the grants for a key, in the order of their names."""
        return PatternIndex(_sort_by_name(self.grants), lambda grant: grant.keys)


class Reason(Enum):
    """The reason for a decision."""

    ADMIN = "admins of the configuration may always manage access"
    DENIED = "a rule denies it, and deny wins"
    ALLOWED = "a rule allows it"
    GRANTED = "a grant allows it, and its grantor may do it"
    DEFAULT = "every principal may log in and renew its own credentials unless a rule denies it"
    NO_RULE = "no rule allows it"
    PLATFORM = "a workload of a foreign trust domain never administers"
    WITNESS = "a witness only renews its certificate and finds the members"


@dataclass(frozen=True)
class Decision:
    """Whether a call is allowed, and why.

    Attributes:
        rule: The name of the rule or grant that decided, if there is one.
        limits: Rules with a rate limit. If there are any, the call must take a token under one of them.
        payer: Whose tokens the call takes: the caller's, or under a grant the grantor's.
        owned: The condition on the key's creator, if a rule for own keys allowed the call.
    """

    allowed: bool
    reason: Reason
    rule: str = ""
    limits: tuple[Rule, ...] = ()
    payer: str = ""
    owned: Ownership | None = None


@dataclass(frozen=True)
class Considered:
    """A rule or grant that names the principal. `mismatch` says why it does not match, or is empty if it does."""

    rule: str
    allow: bool
    mismatch: str


@dataclass(frozen=True)
class Explanation:
    """A decision, with the rules and then the grants that were considered, each in the order of their names."""

    decision: Decision
    considered: tuple[Considered, ...] = field(default=())


def decide(rules: Rules, call: Call, now_ms: int = 0) -> Decision:
    """Decides on `call` at the ledger's time `now_ms`."""
    decision = _decide_by_rules(rules, call)
    if decision.reason is not Reason.NO_RULE:
        return decision
    for grant in rules.grants_by_key.find(call.key_id):
        if grant_mismatch(rules, grant, call, now_ms):
            continue
        of_grantor = _decide_by_rules(rules, _as_grantor(call, grant))
        return Decision(True, Reason.GRANTED, grant.name, of_grantor.limits, of_grantor.payer, of_grantor.owned)
    return decision


def holds(rules: Rules, call: Call) -> bool:
    """Whether rules alone allow the call, so that the principal may delegate it."""
    return _decide_by_rules(rules, call).reason is Reason.ALLOWED


def denies_some(rules: Rules, call: Call, prefix: str) -> bool:
    """Whether a rule may deny the call's action on some key whose id begins with `prefix`."""
    denies = rules.list_candidates(call, allow=False)
    patterns = (each for rule in denies if any_matches(rule.principals, call.principal) for each in rule.keys)
    return any(may_deny_prefix(pattern, prefix) for pattern in patterns)


def explain(rules: Rules, call: Call, now_ms: int = 0) -> Explanation:
    """Decides, and lists every rule and grant that names the principal with the reason why it does not match."""
    considered = [
        Considered(rule.name, rule.allow, rule_mismatch(rule, call))
        for rule in _sort_by_name(rules.rules)
        if any_matches(rule.principals, call.principal)
    ]
    considered += [
        Considered(grant.name, True, grant_mismatch(rules, grant, call, now_ms))
        for grant in _sort_by_name(rules.grants)
        if grant.grantee == call.principal
    ]
    return Explanation(decide(rules, call, now_ms), tuple(considered))


def rule_mismatch(rule: Rule, call: Call) -> str:
    """Returns why a rule does not match a call, or an empty text if it matches."""
    if not any_matches(rule.principals, call.principal):
        return f"is for {', '.join(rule.principals)}"
    if rule.allow and call.principal.startswith(EXTERNAL) and not _names_external(rule, call.principal):
        return f"allows clients of other CAs nothing: it has no pattern for them that begins with {EXTERNAL}"
    if not _names_action(rule, call.action):
        return f"is for actions {', '.join(rule.actions)}"
    if call.key_id:
        covers = allows_key if rule.allow else denies_key
        if not any(covers(pattern, call.key_id) for pattern in rule.keys):
            return f"is for keys {', '.join(rule.keys)}"
    elif "*" not in rule.keys:
        if not rule.allow:
            return f"denies only on keys {', '.join(rule.keys)}"
        if call.action not in FILTERED:
            return f"is for keys {', '.join(rule.keys)}, and {call.action} concerns no key"
    return _describe_unmet_condition(rule, call)


def grant_mismatch(rules: Rules, grant: Grant, call: Call, now_ms: int) -> str:
    """Returns why a grant does not allow a call, or an empty text if it does.

    A grant never exceeds what its grantor may do now.
    """
    if grant.grantee != call.principal:
        return f"is for {grant.grantee}"
    if call.action not in grant.actions and PART_OF.get(call.action) not in grant.actions:
        return f"is for actions {', '.join(grant.actions)}"
    if call.key_id not in grant.keys:
        return f"is for keys {', '.join(grant.keys)}"
    if grant.expire_ms <= now_ms:
        return "has expired"
    missing = _describe_missing_context(grant.context_keys, call)
    if missing:
        return missing
    if not holds(rules, _as_grantor(call, grant)):
        return f"its grantor {grant.grantor} may not do it itself"
    return ""


def _decide_by_rules(rules: Rules, call: Call) -> Decision:
    """Takes every step of the decision except the grants."""
    is_external = call.principal.startswith(EXTERNAL)
    is_admin = any_matches(rules.admins, call.principal) and not is_external
    if is_admin and any_matches(MANAGES_ACCESS, call.action):
        return Decision(True, Reason.ADMIN, "configuration/admin")
    for rule in rules.list_candidates(call, allow=False):
        if not rule_mismatch(rule, call):
            return Decision(False, Reason.DENIED, rule.name)
    limited = []
    by_default = call.action in ALLOWED_BY_DEFAULT and not is_external
    for rule in rules.list_candidates(call, allow=True):
        if rule_mismatch(rule, call):
            continue
        if rule.rate is None:
            return Decision(True, Reason.ALLOWED, rule.name, owned=_build_ownership(rules, rule, call))
        # A rate limit on `*` does not limit what every client needs. Only a rule that names the action does.
        if not by_default or call.action in rule.actions:
            limited.append(rule)
    if limited:
        owned = _build_ownership(rules, limited[0], call)
        return Decision(True, Reason.ALLOWED, limited[0].name, tuple(limited), call.principal, owned)
    if by_default:
        return Decision(True, Reason.DEFAULT, "default")
    return Decision(False, Reason.NO_RULE)


def _names_action(rule: Rule, action: str) -> bool:
    """Whether a rule covers an action, either by its exact name or through the action that it is part of."""
    return action in rule.actions or any_matches(rule.actions, PART_OF.get(action, action))


def _names_external(rule: Rule, principal: str) -> bool:
    """Whether a rule matches the principal by a pattern that was written for the clients of other CAs."""
    return any_matches(tuple(each for each in rule.principals if each.startswith(EXTERNAL)), principal)


def _as_grantor(call: Call, grant: Grant) -> Call:
    return replace(call, principal=grant.grantor)


def _build_ownership(rules: Rules, rule: Rule, call: Call) -> Ownership | None:
    """Returns the condition on the key's creator under which `rule` allows the call, or None if there is none.

    A key that this node does not know may exist by the time the ledger applies the change. Suppose that one rule
    covers Alice's own keys, and another also Bob's. Both match a missing key. If it turns out to be Bob's, the
    call must still succeed, so the condition has the creators of every matching rule without a rate limit.
    """
    if not (rule.own_keys and call.key_id):
        return None
    others = rules.list_candidates(call, allow=True) if call.creator is None else ()
    alike = (each for each in others if each.rate is None and not rule_mismatch(each, call))
    creators = dict.fromkeys(pattern for each in (rule, *alike) for pattern in each.creators)
    return Ownership(call.key_id, call.principal, tuple(creators))


def _describe_unmet_condition(rule: Rule, call: Call) -> str:
    """Returns which of a rule's conditions the call fails, or an empty text if it meets them all."""
    missing = _describe_missing_context(rule.context_keys, call)
    if missing:
        return missing
    if rule.grades and call.grade not in rule.grades:
        known = f"is {call.grade}" if call.grade else "is not known"
        return f"needs a grade of {', '.join(map(str, rule.grades))}; the grade {known}"
    return _describe_unmet_ownership(rule, call) if rule.own_keys else ""


def _describe_unmet_ownership(rule: Rule, call: Call) -> str:
    if not call.key_id or call.key_id.startswith((PAIRS, PARTNERS)):
        return "" if call.action in FILTERED else f"is for own keys, and {call.action} concerns no key"
    if call.creator is None or is_owner(Ownership(call.key_id, call.principal, rule.creators), call.creator):
        return ""
    others = f" and those of {', '.join(rule.creators)}" if rule.creators else ""
    origin = f"was created by {call.creator}" if call.creator else "has no creator"
    return f"is for own keys{others}, and {call.key_id} {origin}"


def _describe_missing_context(wanted: tuple[str, ...], call: Call) -> str:
    missing = sorted(set(wanted) - call.context_keys)
    return f"needs {', '.join(missing)} in the encryption context" if missing else ""


def _sort_by_name[N: ("Rule", "Grant")](named: Iterable[N]) -> list[N]:
    return sorted(named, key=lambda each: each.name)
