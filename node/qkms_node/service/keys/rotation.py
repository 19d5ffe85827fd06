"""Rotates keys on the leader, when their period has ended or when the root has QKD again.

The ledger records, in its own time, which rotations are due, and which keys prefer QKD but have a primary version
without it. The request id is derived from key, version and due time, so that two leaders, or a retry,
cause one rotation. If a rotation is not possible yet (the root lacks the grade, a version is staged, the key or
its primary version is disabled), it stays due and is retried.

A key with a lead time falls due for each of several steps (`rotation_steps`).
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial

import structlog

from qkms_node.consensus.model.replica import Replica, Role
from qkms_node.errors import QkmsError
from qkms_node.keys.grade import Grade, satisfies
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.state import State
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.keys.rotation_steps import PRINCIPAL, Action, Due, choose_step, is_in_use
from qkms_node.service.keys.voters import Voters
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.searching import Search
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

# Number of concurrent rotations, and the maximum per pass over the ledger.
CONCURRENT = 16
PER_PASS = 256
RETRY_MS = 5_000

PERSISTENT = frozenset({"QUOTA_EXCEEDED", "RELAYS_REFUSED", "QBER_TOO_HIGH"})
"""Refusals that last until an operator or a new root ends them. Each attempt costs a log entry and a new key."""
PERSISTENT_RETRY_MS = 300_000

OVERDUE_MS = 600_000

PERIOD_S = 0.5
PAUSE_S = 0.02


class Rotator:
    """Rotates keys whose period has ended, and keys that can have QKD again, while this node leads."""

    def __init__(
        self,
        replica: Replica,
        store: LedgerStore,
        materials: Materials,
        proposer: Proposer,
        voters: Voters,
        monotonic_ms: Callable[[], int],
        now_ms: Callable[[], int],
    ) -> None:
        self._replica = replica
        self._store = store
        self._materials = materials
        self._proposer = proposer
        self._voters = voters
        self._monotonic_ms = monotonic_ms
        self._now_ms = now_ms
        self.overdue = self._counted = 0
        """How many keys in use have been due for OVERDUE_MS; 0 unless this node leads."""
        self._retry_ms: dict[str, int] = {}
        self._search = Search(store, lambda: monotonic_ms() / 1000)

    async def run(self) -> None:
        """Runs forever; idle while another node leads."""
        while True:
            seen = self._store.applied
            if self._replica.status().role is Role.LEADER:
                await self.step()
            else:
                self.overdue = 0
            await asyncio.sleep(PAUSE_S)
            await self._store.wait_for(partial(self._may_be_due, seen), PERIOD_S)

    def _may_be_due(self, seen: int, state: State) -> bool:
        return self._store.applied > seen and bool(state.rotation_due or state.awaiting_qkd)

    async def step(self) -> None:
        """Rotates every key that is due and can be rotated; one pass."""
        with self._store.view() as state:
            if not state.rotation_due and not state.awaiting_qkd:
                self._retry_ms.clear()
                self.overdue = 0
                return
        if self._search.rests:
            return
        self._counted = 0
        due = await self._search.run(lambda state: state.rotation_due, self._by_period, PER_PASS)
        self.overdue = self._counted
        due += await self._search.run(lambda state: state.awaiting_qkd, self._for_qkd, PER_PASS - len(due))
        for start in range(0, len(due), CONCURRENT):
            await asyncio.gather(*(self._rotate(one) for one in due[start : start + CONCURRENT]))

    def _by_period(self, state: State, key_ids: Iterable[str]) -> Iterator[Due]:
        overdue_ms = self._now_ms() - OVERDUE_MS
        for key_id in key_ids:
            key = state.keys[key_id]
            due_ms = state.rotation_due[key_id]
            self._counted += due_ms < overdue_ms and is_in_use(state, key)
            if due := self._choose(state, key, due_ms):
                yield due

    def _for_qkd(self, state: State, key_ids: Iterable[str]) -> Iterator[Due]:
        root = state.roots.get(state.active_epoch)
        for key_id in key_ids if root is not None and satisfies(root.grade, Grade.QKD) else ():
            key = state.keys[key_id]
            if key_id not in state.rotation_due and not key.staged and (due := self._choose(state, key, 0)):
                yield due

    def _choose(self, state: State, key: KeyRecord, due_ms: int) -> Due | None:
        """Returns the next step for a key; None if it must wait, or if an attempt has recently failed."""
        if self._retry_ms.get(key.key_id, 0) > self._monotonic_ms():
            return None
        return choose_step(state, key, due_ms, self._now_ms())

    async def _rotate(self, due: Due) -> None:
        key = due.key
        # Set this before the attempt: a failure is a log entry too, and wakes this loop again.
        self._retry_ms[key.key_id] = self._monotonic_ms() + RETRY_MS
        try:
            needs_material = due.action in (Action.ROTATE, Action.STAGE)
            new = await self._materials.generate(PRINCIPAL, key.key_id, key.algorithm) if needs_material else None
            outcome = await self._proposer.submit(due.build_command(new, self._voters.list_asked()))
        except QkmsError as error:
            self._log_wait(due, error.code, error.message)
            return
        if outcome.code:
            if outcome.code in PERSISTENT:
                self._retry_ms[key.key_id] = self._monotonic_ms() + PERSISTENT_RETRY_MS
            self._log_wait(due, outcome.code, outcome.message)
            return
        self._retry_ms.pop(key.key_id, None)
        assert outcome.version is not None
        log.info(
            due.action.value,
            key=key.key_id,
            version=outcome.version.version,
            due_ms=due.due_ms,
            for_qkd=due.for_qkd,
            replayed=outcome.replayed,
        )

    @staticmethod
    def _log_wait(due: Due, code: str, reason: str) -> None:
        log.warning(
            "key.rotation_waits",
            key=due.key.key_id,
            due_ms=due.due_ms,
            for_qkd=due.for_qkd,
            code=code,
            reason=reason,
        )
