"""Draws the QKD keys for a root epoch and applies the [root] policy: wait, fall back to PQC, or refuse.

This state is lost with the leader: the next one measures anew how long QKD has been failing. A refusal is stored
in the ledger, so that a request gets one answer, whichever node leads. Retries back off. A refusal is not repeated
while it stands, and keys are drawn as soon as the links have some. `seeder` decides when an epoch is needed.
"""

from collections.abc import Callable

import structlog

from qkms_node.config.qkd import RootSection
from qkms_node.ledger.commands import RefuseRoot
from qkms_node.ledger.roots.records import NodeRecord
from qkms_node.ledger.state import State
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.link_policy import AdmittedKey
from qkms_node.service.qkd.links import Links
from qkms_node.service.root_epochs.redistribution import MAX_DOUBLINGS, Redistribution
from qkms_qkd.errors import LinkError

log = structlog.get_logger(__name__)


class SeedKeys:
    """Draws keys for the leader. `trouble`: why the last attempt failed; `waiting`: why there are no keys now."""

    def __init__(
        self,
        policy: RootSection,
        store: LedgerStore,
        links: Links,
        redistribution: Redistribution,
        proposer: Proposer,
        monotonic_ms: Callable[[], int],
    ) -> None:
        self._policy = policy
        self._store = store
        self._links = links
        self._redistribution = redistribution
        self._proposer = proposer
        self._monotonic_ms = monotonic_ms
        self._failing_since_ms: int | None = None
        self._retry_ms = 0
        self._failures = 0
        self._exhausted = False
        self.trouble = ""
        self.waiting = ""

    @property
    def preferred(self) -> bool:
        """Whether the policy is to use QKD if available, and to continue without it otherwise."""
        return self._policy.policy == "prefer_qkd"

    async def draw(self, peers: dict[str, NodeRecord]) -> dict[str, AdmittedKey] | None:
        """Returns a QKD key for each peer; an empty dict if the policy falls back to PQC; None: not now."""
        if self._policy.policy == "pqc_only":
            return {}
        if self._may_fall_back(peers):
            log.warning("root.fallback", reason=self.trouble)
            return {}
        if self._is_requested() and self.unusable(peers) and self._is_refused(peers):
            # The caller may know of keys that arrived after the last poll.
            await self._links.poll()
        problems = self.unusable(peers)
        if problems and self._is_refused(peers):
            await self._refuse(_join_problems(problems))
            return None
        if self._monotonic_ms() < self._retry_ms:
            self.waiting = self.trouble
            return None
        drawn: dict[str, AdmittedKey] = {}
        codes = set()
        for peer in () if problems else peers:
            try:
                drawn[peer] = await self._links.draw(peer, self._redistribution.is_key_used)
            except LinkError as error:
                problems[peer] = str(error)
                codes.add(error.code)
        # If a KME reports no key count, only a failed draw shows that its store is empty.
        self._exhausted = codes == {"STORE_EXHAUSTED"}
        if not problems:
            return drawn
        self.fail(_join_problems(problems))
        if self._is_refused(peers):
            await self._refuse(_join_problems(problems))
        return None

    def fail(self, trouble: str) -> None:
        """Records a failed attempt; the delay before the next one doubles."""
        if trouble != self.trouble:
            log.warning("root.waiting", policy=self._policy.policy, reason=trouble)
        self.trouble = self.waiting = trouble
        self._failures += 1
        backoff_ms = self._policy.retry_ms * 2 ** min(self._failures - 1, MAX_DOUBLINGS)
        self._retry_ms = self._monotonic_ms() + backoff_ms
        if self._failing_since_ms is None:
            self._failing_since_ms = self._monotonic_ms()

    def recover(self) -> None:
        """Resets the failure state."""
        self._failing_since_ms = None
        self._failures = self._retry_ms = 0
        self._exhausted = False
        self.trouble = self.waiting = ""

    def unusable(self, peers: dict[str, NodeRecord]) -> dict[str, str]:
        """The peers without a usable link, and why."""
        return {peer: self._links.problem(peer) for peer in peers if not self._links.usable(peer)}

    def _may_fall_back(self, peers: dict[str, NodeRecord]) -> bool:
        with self._store.view() as state:
            needed = is_epoch_required(state)
        if not self.preferred or not needed or self._failing_since_ms is None:
            return False
        if self._policy.on_exhaustion != "fall_back" and self._lacks_only_keys(peers):
            return False
        return self._monotonic_ms() - self._failing_since_ms >= self._policy.fallback_after_ms

    def _is_requested(self) -> bool:
        with self._store.view() as state:
            return state.root_requested

    def _is_refused(self, peers: dict[str, NodeRecord]) -> bool:
        return self._policy.on_exhaustion == "refuse" and self._lacks_only_keys(peers)

    def _lacks_only_keys(self, peers: dict[str, NodeRecord]) -> bool:
        """Whether the links work and the only problem is that some stores have too few keys."""
        unusable = self.unusable(peers)
        return all(self._links.is_exhausted(peer) for peer in unusable) if unusable else self._exhausted

    async def _refuse(self, why: str) -> None:
        """Records one refusal in the ledger, for the caller and for watchers."""
        self.waiting = f"refused: {why}"
        with self._store.view() as state:
            epoch = state.active_epoch
            stands = epoch in state.root_refusals and not state.root_requested
        if not stands:
            log.warning("root.refused", epoch=epoch, reason=why)
            await self._proposer.execute(RefuseRoot(epoch, why))


def is_epoch_required(state: State) -> bool:
    """Whether an epoch is needed for a reason other than its age or the return of QKD."""
    return state.active_epoch == 0 or state.root_requested or state.root_needed


def _join_problems(problems: dict[str, str]) -> str:
    return "; ".join(f"{peer}: {why}" for peer, why in sorted(problems.items()))
