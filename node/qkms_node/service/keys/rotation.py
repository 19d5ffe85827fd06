"""Rotates keys on the leader, when their period has ended or when the root has QKD again.

The ledger records, in its own time, which rotations are due, and which keys prefer QKD but have a primary version
without it. The request id is derived from key, version and due time, so that two leaders, or a retry,
cause one rotation. If a rotation is not possible yet (the root lacks the grade, a version is staged, the key or
its primary version is disabled), it stays due and is retried.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

import structlog

from qkms_node.consensus.model.replica import Replica, Role
from qkms_node.errors import QkmsError
from qkms_node.keys.grade import Grade, satisfies
from qkms_node.ledger.commands import Request, RotateKey
from qkms_node.ledger.keys.records import KeyRecord, VersionState
from qkms_node.ledger.state import State
from qkms_node.service.keys.key_material import Materials
from qkms_node.service.ledger.proposer import Proposer, make_request
from qkms_node.service.ledger.searching import Search
from qkms_node.service.ledger.store import LedgerStore

log = structlog.get_logger(__name__)

PRINCIPAL = "qkms:rotation"
METHOD = "rotation by period"
QKD_PRINCIPAL = "qkms:qkd-resumed"
QKD_METHOD = "rotation for QKD"

# Number of concurrent rotations, and the maximum per pass over the ledger.
CONCURRENT = 16
PER_PASS = 256
RETRY_MS = 5_000

PERSISTENT = frozenset({"QUOTA_EXCEEDED", "RELAYS_REFUSED", "QBER_TOO_HIGH"})
"""Refusals that last until an operator or a new root ends them. Each attempt costs a log entry and a new key."""
PERSISTENT_RETRY_MS = 300_000

STOPPED = frozenset({VersionState.SUSPENDED, VersionState.DESTROY_SCHEDULED, VersionState.DESTROYED})
"""States of a primary version with which an operator has stopped the key from encrypting."""

PERIOD_S = 0.5
PAUSE_S = 0.02


@dataclass(frozen=True)
class Due:
    """A key to rotate. `due_ms`: when its period ended; 0: its primary version lacks QKD."""

    key: KeyRecord
    due_ms: int

    @property
    def for_qkd(self) -> bool:
        """Whether QKD is the only reason."""
        return not self.due_ms

    @property
    def request(self) -> Request:
        """Identifies the rotation of this key version for this reason.

        Not a UUID, unlike the request ids of callers, so that no caller can use the id first.
        """
        content = f"{self.key.key_id}/{self.key.primary}/{self.due_ms or 'qkd'}"
        if self.key.transit:  # another key may have had its id
            content += f"/{self.key.create_ms}"
        principal, method = (QKD_PRINCIPAL, QKD_METHOD) if self.for_qkd else (PRINCIPAL, METHOD)
        return make_request(f"{principal}/{content}", principal, method, content.encode())


class Rotator:
    """Rotates keys whose period has ended, and keys that can have QKD again, while this node leads."""

    def __init__(
        self,
        replica: Replica,
        store: LedgerStore,
        materials: Materials,
        proposer: Proposer,
        monotonic_ms: Callable[[], int],
    ) -> None:
        self._replica = replica
        self._store = store
        self._materials = materials
        self._proposer = proposer
        self._monotonic_ms = monotonic_ms
        self._retry_ms: dict[str, int] = {}
        self._search = Search(store, lambda: monotonic_ms() / 1000)

    async def run(self) -> None:
        """Runs forever; idle while another node leads."""
        while True:
            seen = self._store.applied
            if self._replica.status().role is Role.LEADER:
                await self.step()
            await asyncio.sleep(PAUSE_S)
            await self._store.wait_for(partial(self._may_be_due, seen), PERIOD_S)

    def _may_be_due(self, seen: int, state: State) -> bool:
        return self._store.applied > seen and bool(state.rotation_due or state.awaiting_qkd)

    async def step(self) -> None:
        """Rotates every key that is due and can be rotated; one pass."""
        with self._store.view() as state:
            if not state.rotation_due and not state.awaiting_qkd:
                self._retry_ms.clear()
                return
        if self._search.rests:
            return
        due = await self._search.run(lambda state: state.rotation_due, self._by_period, PER_PASS)
        due += await self._search.run(lambda state: state.awaiting_qkd, self._for_qkd, PER_PASS - len(due))
        for start in range(0, len(due), CONCURRENT):
            await asyncio.gather(*(self._rotate(one) for one in due[start : start + CONCURRENT]))

    def _by_period(self, state: State, key_ids: Iterable[str]) -> Iterator[Due]:
        return (Due(key, state.rotation_due[key.key_id]) for key in self._ready(state, key_ids))

    def _for_qkd(self, state: State, key_ids: Iterable[str]) -> Iterator[Due]:
        root = state.roots.get(state.active_epoch)
        if root is None or not satisfies(root.grade, Grade.QKD):
            return iter(())
        others = (key_id for key_id in key_ids if key_id not in state.rotation_due)
        return (Due(key, 0) for key in self._ready(state, others))

    def _ready(self, state: State, key_ids: Iterable[str]) -> Iterator[KeyRecord]:
        """The keys that can be rotated now and have not failed lately."""
        root, monotonic_ms = state.roots.get(state.active_epoch), self._monotonic_ms()
        for key_id in key_ids if root is not None else ():
            key = state.keys[key_id]
            required = Grade(key.required_grade) if key.required_grade else None
            if self._retry_ms.get(key_id, 0) > monotonic_ms or key.disabled or key.staged:
                continue
            if state.versions[key_id, key.primary].state in STOPPED:
                continue
            if root is not None and satisfies(root.grade, required):
                yield key

    async def _rotate(self, due: Due) -> None:
        key = due.key
        # Set this before the attempt: a failure is a log entry too, and wakes this loop again.
        self._retry_ms[key.key_id] = self._monotonic_ms() + RETRY_MS
        try:
            new = await self._materials.generate(PRINCIPAL, key.key_id, key.algorithm)
            command = RotateKey(due.request, key.key_id, key.primary, new, due.due_ms, due.for_qkd)
            outcome = await self._proposer.submit(command)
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
            "key.rotated",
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
