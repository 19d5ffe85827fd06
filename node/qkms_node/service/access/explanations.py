"""Explains access decisions: why one call is allowed or denied, and who may do what."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace

from qkms_node.access.guard import Guard, find_creator
from qkms_node.access.permissions import (
    Facts,
    Permission,
    Question,
    list_callers,
    list_permissions,
    list_sources,
)
from qkms_node.access.platform import confine
from qkms_node.access.policy import Call, Decision, Explanation, Rules
from qkms_node.access.short_names import Meant, is_short, resolve
from qkms_node.access.witnesses import confine_witness
from qkms_node.service.access.authorization import admit
from qkms_node.service.ledger.freshness import Consistency, Freshness
from qkms_node.service.ledger.store import LedgerStore

PAGE_PERMISSIONS = 500
PAGE_SOURCES = 5_000
"""A page also ends after so many rules and grants, so that a search with few results stays within its deadline."""


@dataclass(frozen=True)
class Page:
    """A part of a listing. `after` is the position from which it continues, and is empty at the end."""

    meant: Meant
    permissions: list[Permission]
    after: str = ""


class Explanations:
    """Answers questions about the access rules at this node. Methods raise QkmsError.

    Args:
        trust_domain: The cluster's own trust domain.
        foreign_domains: The trust domains whose workloads are platform identities.
    """

    def __init__(
        self,
        guard: Guard,
        store: LedgerStore,
        freshness: Freshness,
        trust_domain: str,
        foreign_domains: Iterable[str],
        is_witness: Callable[[str], bool],
    ) -> None:
        self._guard = guard
        self._store = store
        self._freshness = freshness
        self._trust_domain = trust_domain
        self._foreign = tuple(f"spiffe://{name}/" for name in foreign_domains)
        self._is_witness = is_witness

    async def explain(self, principal: str, call: Call, wanted: Consistency) -> tuple[Meant, Explanation]:
        """Explains which rule decides a call, and why. The call's principal may be a short name."""
        await admit(self._guard, self._freshness, wanted, principal, "policies.explain")
        meant = self._resolve(call.principal)
        call = replace(call, principal=meant.principal)
        return meant, self._confine(call, self._guard.explain(call))

    async def list_permissions(self, principal: str, question: Question, after: str, wanted: Consistency) -> Page:
        """Returns the page of permissions that follows the position `after`.

        Other calls run meanwhile, so a long listing reads its later rules at later revisions.
        """
        await admit(self._guard, self._freshness, wanted, principal, "policies.explain")
        if not question.principal:  # the answer names the principals of all roles
            self._guard.require(principal, "roles.list")
        meant = self._resolve(question.principal)
        permissions: list[Permission] = []
        steps = self._search(replace(question, principal=meant.principal), after)
        for number, (position, found) in enumerate(steps, start=1):
            permissions += found
            if len(permissions) >= PAGE_PERMISSIONS or number == PAGE_SOURCES:
                return Page(meant, permissions, position)
            await asyncio.sleep(0)
        return Page(meant, permissions)

    def _search(self, question: Question, after: str) -> Iterator[tuple[str, list[Permission]]]:
        """Yields what each rule or grant gives to each principal, with its position in the listing."""
        last_name, _, last_source = after.rpartition("\n")
        with self._store.view() as state:
            names = {question.principal} if question.principal else self._guard.list_principals(state) | {"*"}
            facts = Facts(state.time_ms, self._find_creator, self._confine_decision)
        creator = None if question.principal else self._find_creator(question.key_id)
        for name in sorted(each for each in names if each >= last_name):
            rules = self._compile(name)
            for source in list_sources(rules, name, is_pattern=not question.principal):
                if (name, source.name) <= (last_name, last_source):
                    continue
                found = []
                for caller in list_callers(source, name, creator):
                    own = rules if caller == name else self._compile(caller)
                    found += list_permissions(own, source, replace(question, principal=caller), facts)
                yield f"{name}\n{source.name}", found

    def _resolve(self, name: str) -> Meant:
        if not is_short(name):
            return Meant(name)
        with self._store.view() as state:
            known = self._guard.list_principals(state).union(
                state.tokens.counts["principal"], (each.id.principal for each in state.certificates.values())
            )
        return resolve(name, known, self._trust_domain)

    def _compile(self, principal: str) -> Rules:
        with self._store.view() as state:
            return self._guard.compile(state, principal)

    def _find_creator(self, key_id: str) -> str | None:
        with self._store.view() as state:
            return find_creator(state, key_id)

    def _confine(self, call: Call, found: Explanation) -> Explanation:
        if self._is_witness(call.principal):
            return confine_witness(call.action, found)
        return confine(call.action, found) if call.principal.startswith(self._foreign) else found

    def _confine_decision(self, call: Call, decision: Decision) -> Decision:
        return self._confine(call, Explanation(decision)).decision
