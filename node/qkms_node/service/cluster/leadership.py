"""Hands leadership on when another voter should lead.

    this leader                       hands over               to
    is a witness                      at once                  the best successor
    is sealed or lacks the root       after ROOTLESS_S         one that is able
    cannot use its token              likewise                 likewise
    is outside the preferred site     unless it was chosen     an able one there, connected for SETTLED_S

A witness leads only before cluster version 12, or when an operator trusts it.
A node of the preferred site may keep losing its leadership, so each transfer there doubles the wait for the next.
A leader without a successor stays: a poor leader is better than none.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

import structlog

from qkms_node.consensus.model.replica import Replica, ReplicaStatus, Role
from qkms_node.service.cluster.members import Members
from qkms_node.service.cluster.successors import HAND_OVER_S, Successors
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore

log = structlog.get_logger(__name__)

PERIOD_S = 0.5
WITNESS_PERIOD_S = 0.1
ROOTLESS_S = 5.0
SETTLED_S = 10.0
MAX_SETTLED_S = 600.0
FORGET_S = 3 * MAX_SETTLED_S
"""Time without a transfer to the preferred site, after which SETTLED_S applies again."""
RETRY_S = 5.0
"""Pause after a failed transfer, during which writes have waited."""


@dataclass
class _Term:
    """What a leader has seen in its term. Times are monotonic, in seconds."""

    number: int
    had_root_at: float
    connected_at: dict[str, float] = field(default_factory=dict)
    failed: dict[str, float] = field(default_factory=dict)


class Leadership:
    """Checks regularly whether this node, if it leads, should transfer leadership, and does so.

    `chosen_term` returns the last term in which this node led at an operator's request.
    """

    def __init__(
        self,
        node_id: str,
        members: Members,
        successors: Successors,
        replica: Replica,
        store: LedgerStore,
        roots: RootStore,
        chosen_term: Callable[[], int],
        now_s: Callable[[], float],
    ) -> None:
        self._node_id = node_id
        self._members = members
        self._successors = successors
        self._replica = replica
        self._store = store
        self._roots = roots
        self._chosen_term = chosen_term
        self._now_s = now_s
        self._term = _Term(0, 0.0)
        self._settled_s = SETTLED_S
        self._preferred_at = float("-inf")

    async def run(self) -> None:
        """Runs forever. It is separate from the maintenance loop, because the steps of that loop may wait for
        seconds.
        """
        while True:
            with self._store.view() as state:
                witnesses = frozenset(self._members.topology(state).witnesses)
            self._replica.exclude_successors(witnesses)
            await self._step()
            await asyncio.sleep(WITNESS_PERIOD_S if self._node_id in witnesses else PERIOD_S)

    async def _step(self) -> None:
        status = self._replica.status()
        if status.role is not Role.LEADER:
            return
        self._observe(status)
        reason, targets = self._decide()
        term = self._term
        now_s = self._now_s()
        if not targets or any(now_s - failed_s < RETRY_S for failed_s in term.failed.values()):
            return
        target = min(targets, key=lambda each: term.failed.get(each, float("-inf")))
        if reason == "preferred_site":
            self._preferred_at = now_s
            self._settled_s = min(2 * self._settled_s, MAX_SETTLED_S)
            term.connected_at.clear()
        log.info("leadership.hands_over", successor=target, reason=reason)
        if not await self._replica.transfer_leadership(target, HAND_OVER_S):
            term.failed[target] = self._now_s()

    def _observe(self, status: ReplicaStatus) -> None:
        now_s = self._now_s()
        if status.term != self._term.number:
            self._term = _Term(status.term, now_s)
        term = self._term
        term.connected_at = {peer: term.connected_at.get(peer, now_s) for peer in status.connected}
        with self._store.view() as state:
            root = state.roots.get(state.active_epoch)
        if self._roots.can_store and (root is None or self._roots.holds(root)):
            term.had_root_at = now_s
        if now_s - self._preferred_at > FORGET_S:
            self._settled_s = SETTLED_S

    def _decide(self) -> tuple[str, list[str]]:
        """Returns why this leader should hand over, and to whom it may, the best first."""
        term = self._term
        now_s = self._now_s()
        with self._store.view() as state:
            topology = self._members.topology(state)
            is_witness = self._members.is_witness(state)
            is_chosen = bool(state.handovers) or self._chosen_term() == term.number
        if is_witness:
            return "witness", [each.node_id for each in self._successors.rank()]
        if now_s - term.had_root_at >= ROOTLESS_S:
            return "no_root", [each.node_id for each in self._successors.rank() if each.is_able]
        if is_chosen or topology.declaration.preferred_site in ("", topology.site_of.get(self._node_id)):
            return "", []
        settled = {peer for peer, since_s in term.connected_at.items() if now_s - since_s >= self._settled_s}
        able = (each.node_id for each in self._successors.rank() if each.is_able and each.is_preferred)
        return "preferred_site", [voter for voter in able if voter in settled]
