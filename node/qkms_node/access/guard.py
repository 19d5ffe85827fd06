"""Applies the access rules at this node before every use case; denies by default.

A principal's rules are compiled from the configuration and the ledger when it calls. They and the decisions are
cached until the ledger's access revision changes.

A decision is as fresh as this node's ledger: changes made at another node take effect here when they have been
replicated. Use cases that bound the staleness of a key therefore decide again after waiting for a fresh ledger.

A rule for own keys depends on the key's creator, which changes without the access revision. So the creator is part
of a cached decision, a read is decided again before it is answered, and the ledger checks it for a mutation.
"""

import logging
import time
from collections import OrderedDict
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, nullcontext

import structlog

from qkms.access_patterns import PARTNERS
from qkms.key_ids import split_key_id
from qkms_node.access.platform import RULE, is_administration, refuse_administration
from qkms_node.access.policy import (
    Call,
    Decision,
    Explanation,
    Reason,
    Rule,
    Rules,
    decide,
    explain,
    holds,
)
from qkms_node.access.rate import Buckets
from qkms_node.access.rules import Compiler, ConfiguredRule
from qkms_node.audit.trail import MAX_DECISIONS as MAX_NOTED
from qkms_node.audit.trail import NotedDecision, Trail, trail
from qkms_node.errors import QkmsError
from qkms_node.ledger.command import Ownership
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.mounts.rules import find_mount
from qkms_node.ledger.state import State

log = structlog.get_logger(__name__)

MAX_PRINCIPALS = 4_096
MAX_DECISIONS = 32_768
_ALONE = State()
_NO_KEYS: frozenset[str] = frozenset()

_Question = tuple[str, str, str, frozenset[str], int, str, str | None]
"""Principal, action, key_id, the context keys that one of its rules requires, grade, the action that implies it,
and the key's creator if one of its rules asks for it."""


def _primary_grade(state: State, key_id: str) -> int:
    key = state.keys.get(key_id) if key_id else None
    version = state.versions.get((key_id, key.primary)) if key else None
    return int(version.grade) if version else 0


def _find_creator(state: State, key_id: str, key: KeyRecord | None = None) -> str | None:
    """Of a key, or of the mount `MOUNT:`; empty if it has none, None if it does not exist."""
    if (key := key or state.keys.get(key_id)) is not None:
        return key.creator or ""
    mount = find_mount(state, split_key_id(key_id)[0]) if key_id.endswith(":") else None
    return None if mount is None else mount.creator


class Guard:
    """Raises an error for calls that the policy does not allow.

    `view` gives access to the ledger; without it, only the rules of the configuration apply.
    """

    def __init__(
        self,
        rules: Sequence[ConfiguredRule],
        admins: tuple[str, ...] = (),
        view: Callable[[], AbstractContextManager[State]] = lambda: nullcontext(_ALONE),
        now_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._compiler = Compiler(rules, admins)
        self._view = view
        self._now_s = now_s
        self._buckets = Buckets()
        self._revision = -1
        self._concerning: OrderedDict[str, Rules] = OrderedDict()
        self._conditions: dict[str, tuple[frozenset[str], bool]] = {}
        self._decisions: dict[_Question, tuple[Decision, NotedDecision]] = {}
        self._logs_decisions = bool(log.is_enabled_for(logging.DEBUG))

    def require(
        self,
        principal: str,
        action: str,
        key_id: str = "",
        context: Collection[str] = (),
        grade: int = 0,
        implied_by: str = "",
        key: KeyRecord | None = None,
    ) -> None:
        """Raises QkmsError unless the rules allow the action: PERMISSION_DENIED, or RATE_LIMITED if it may be
        retried.

        `context`: the encryption context; only its keys matter. `grade`: grade of the key version in question;
        0: that of the primary version, if there is one. `implied_by`: an action that suffices as well, unless a
        rule allows or denies `action` itself. `key`: its record, if the caller has read it already.
        """
        decision = self._decide(principal, action, key_id, context, grade, implied_by, key)
        if not decision.limits:
            return
        call = trail.get() or Trail()
        charge = (principal, action, key_id)
        if charge not in call.charged:
            self._take(decision.payer, action, decision.limits)
            call.charged += (charge,)

    def waive(self, action: str, reason: str) -> None:
        """Records that the current call needs no permission for `action`; `reason` stands in place of a rule."""
        if (call := trail.get()) is not None:
            call.note(NotedDecision(action, "", True, reason))

    def unlimited(
        self,
        principal: str,
        action: str,
        key_id: str,
        context: Collection[str],
        grade: int,
        key: KeyRecord | None = None,
    ) -> None:
        """Like `require`, but also refuses an action with a rate limit, which a leased key would evade."""
        decision = self._decide(principal, action, key_id, context, grade, key=key)
        if decision.limits:
            raise QkmsError(
                "LEASE_REFUSED",
                f"{principal} has a rate limit for {action} ({decision.rule}), which a lease would evade",
                name=f"keys/{key_id}",
            )

    def still(
        self,
        principal: str,
        action: str,
        key_id: str = "",
        context: Collection[str] = (),
        grade: int = 0,
        implied_by: str = "",
    ) -> None:
        """Like `require`, for a call admitted before the wait for a fresh ledger: takes no second token."""
        self._decide(principal, action, key_id, context, grade, implied_by)

    def confirm(self) -> tuple[Ownership, ...]:
        """Like `still`, for the latest that the current call was allowed: the ledger may have changed since.

        Returns the conditions on creators that the call depends on.
        """
        granted = call.granted if (call := trail.get()) is not None else ()
        claims = (self._decide(*question[:-1]).owned for question in granted)
        return tuple(dict.fromkeys(claim for claim in claims if claim is not None))

    def allows(
        self, principal: str, action: str, key_id: str = "", grade: int = 0, creator: str | None = None
    ) -> bool:
        """Whether `principal` may do `action` to `key_id`. For filtering what to show; leaves no trail.

        `creator`: that of the record or event to show, empty for none. Default: that of the key of this name.
        """
        decision = decide(*self._complete(Call(principal, action, key_id, grade=grade, creator=creator)))
        if (call := trail.get()) is not None and call.platform and is_administration(action, decision):
            return False
        return decision.allowed

    def holds(self, principal: str, action: str, key_id: str, context: Collection[str]) -> bool:
        """Whether rules, not a grant, allow the action to `principal`, so that it may delegate it."""
        rules, call, _ = self._complete(Call(principal, action, key_id, frozenset(context)))
        return holds(rules, call)

    def explain(self, call: Call) -> Explanation:
        """The decision on `call` and everything considered for it. Takes no token and leaves no trail."""
        return explain(*self._complete(call))

    def _decide(
        self,
        principal: str,
        action: str,
        key_id: str,
        context: Collection[str],
        grade: int,
        implied_by: str = "",
        key: KeyRecord | None = None,
    ) -> Decision:
        with self._view() as state:
            self._follow(state)
            required, has_owners = self._conditions.get(principal) or self._find_conditions(state, principal)
            grade = grade or _primary_grade(state, key_id)
            creator = _find_creator(state, key_id, key) if has_owners else None
            relevant = required.intersection(context) if required else _NO_KEYS
            question = (principal, action, key_id, relevant, grade, implied_by, creator)
            decision, noted = self._decisions.get(question) or self._evaluate(state, question)
        if (call := trail.get()) is not None:
            if call.platform and is_administration(action, decision):
                call.note(NotedDecision(action, key_id, False, RULE))
                raise refuse_administration(principal, call.platform, action)
            call.note(noted, context)
            if decision.allowed and question not in call.granted:
                call.granted = (*call.granted[1 - MAX_NOTED :], question)
                if decision.owned is not None:
                    call.confirm = self.confirm
        if self._logs_decisions:
            log.debug(
                "access.decision",
                principal=principal,
                action=action,
                key=key_id,
                allowed=decision.allowed,
                rule=decision.rule,
            )
        if not decision.allowed:
            target = f" on {'' if key_id.startswith(PARTNERS) else 'keys/'}{key_id}" if key_id else ""
            if creator is not None and self._allows_as_creator(question):
                target += ", only on its own keys and mounts"
            raise QkmsError(
                "PERMISSION_DENIED",
                f"{principal} may not {action}{target}; an operator can see why with `qkms policy explain`",
                principal=principal,
                action=action,
            )
        return decision

    def _allows_as_creator(self, question: _Question) -> bool:
        with self._view() as state:
            self._follow(state)
            return self._evaluate(state, (*question[:-1], None))[0].allowed

    def _evaluate(self, state: State, question: _Question) -> tuple[Decision, NotedDecision]:
        principal, action, key_id, context, grade, implied_by, creator = question
        rules = self._of(state, principal)
        now_ms = state.time_ms
        decision = decide(rules, Call(principal, action, key_id, context, grade, creator), now_ms)
        if implied_by and decision.reason is Reason.NO_RULE:
            decision = decide(rules, Call(principal, implied_by, key_id, context, grade, creator), now_ms)
        found = decision, NotedDecision(action, key_id, decision.allowed, decision.rule)
        if decision.reason is not Reason.GRANTED:  # a grant expires without a new access revision
            if len(self._decisions) >= MAX_DECISIONS:
                self._decisions.clear()
            self._decisions[question] = found
        return found

    def _take(self, payer: str, action: str, limits: tuple[Rule, ...]) -> None:
        waits = []
        for rule in limits:
            assert rule.rate is not None
            waits.append(self._buckets.wait_s((payer, rule.name), rule.rate, self._now_s()))
            if not waits[-1]:
                return
        raise QkmsError(
            "RATE_LIMITED",
            f"{payer} has reached the rate limit for {action} at this node ({limits[0].name}); call less often",
            retry_after_s=min(waits),
            rule=limits[0].name,
        )

    def _complete(self, call: Call) -> tuple[Rules, Call, int]:
        """The rules for a call, the call with its key's grade and creator, and the ledger's time."""
        with self._view() as state:
            self._follow(state)
            grade = call.grade or _primary_grade(state, call.key_id)
            now_ms = state.time_ms
            creator = _find_creator(state, call.key_id) if call.creator is None else call.creator
            rules = self._of(state, call.principal)
        return rules, Call(call.principal, call.action, call.key_id, call.context_keys, grade, creator), now_ms

    def _follow(self, state: State) -> None:
        if state.access_revision != self._revision:
            self._revision = state.access_revision
            self._concerning.clear()
            self._conditions.clear()
            self._decisions.clear()

    def _find_conditions(self, state: State, principal: str) -> tuple[frozenset[str], bool]:
        """The context keys that decisions on a principal depend on, and whether they depend on creators."""
        own = self._of(state, principal)
        required = _NO_KEYS.union(*(r.context_keys for r in own.rules), *(g.context_keys for g in own.grants))
        if len(self._conditions) >= MAX_DECISIONS:
            self._conditions.clear()
        found = self._conditions[principal] = required or _NO_KEYS, any(rule.own_keys for rule in own.rules)
        return found

    def _of(self, state: State, principal: str) -> Rules:
        known = self._concerning.get(principal)
        if known is not None:
            self._concerning.move_to_end(principal)
            return known
        known = self._concerning[principal] = self._compiler.compile(state, principal)
        if len(self._concerning) > MAX_PRINCIPALS:
            self._concerning.popitem(last=False)
        return known
