"""Runs the node's maintenance tasks.

The loop wakes when the ledger changes in more than the use of keys, a link or a peer's report changes, or a short
period ends. Its tasks run in
order, because later ones rely on earlier ones: a link must exist before a root envelope is unwrapped. All steps
are idempotent, so waking too often or failing half-way is harmless. Errors are logged, shown in the status, and
retried. Keys are rotated by a separate loop (`keys.rotation`), because generating some kinds takes seconds.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

import structlog

from qkms.faults import fault
from qkms_node.consensus.model.replica import Replica, ReplicaStatus, Role
from qkms_node.errors import QkmsError
from qkms_node.ledger.state import State
from qkms_node.service.cluster.members import Members
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStoreError

log = structlog.get_logger(__name__)

PERIOD_S = 0.5
PAUSE_S = 0.02
"""Limits how often the loop runs during a stream of writes."""

_Mark = tuple[int, ...]


@dataclass
class Pass:
    """One run of all maintenance tasks.

    `problem` is the last problem that a step has met, if any. The other fields describe the node at the start of
    the pass.
    """

    status: ReplicaStatus
    is_member: bool
    is_witness: bool = False
    problem: str = ""

    @property
    def has_leader(self) -> bool:
        """Whether commands can be proposed."""
        return self.status.leader_id is not None

    @property
    def leads(self) -> bool:
        """Whether this node is the leader."""
        return self.has_leader and self.status.role is Role.LEADER

    async def attempt(self, step: str, work: Awaitable[None]) -> None:
        """Runs one step of the pass.

        A QkmsError is raised again, and ends the pass. Any other error, such as one caused by a bad record, is
        logged and kept in `problem`, and the next steps still run.
        """
        try:
            await work
        except QkmsError:
            raise
        except RootStoreError as error:
            self.problem = f"{step} failed: {error}"
            log.error("upkeep.step_failed", step=step, reason=str(error), **fault(error))
        except Exception as error:
            self.problem = f"{step} failed with an internal error; see the log of this node"
            log.error("upkeep.step_failed", step=step, **fault(error))


Task = Callable[[Pass], Awaitable[None]]


class MaintenanceLoop:
    """Runs `tasks` in order, again and again. `problem`: what hindered the last pass; empty: nothing."""

    def __init__(self, replica: Replica, store: LedgerStore, members: Members, tasks: Sequence[Task]) -> None:
        self._replica = replica
        self._store = store
        self._members = members
        self._tasks = tasks
        self._pass: asyncio.Timeout | None = None
        self._is_woken = False
        self.problem = ""

    async def run(self) -> None:
        """Runs forever."""
        while True:
            seen = self._store.applied
            self._is_woken = False
            with self._store.view() as state:
                mark = _mark(state)
            try:
                async with (current := asyncio.timeout(None)) as self._pass:
                    self.problem = await self._run_pass()
            except TimeoutError:
                if not current.expired():
                    raise
                self.problem = ""
            finally:
                self._pass = None
            await asyncio.sleep(PAUSE_S)
            await self._store.wait_for(partial(self._needs_pass, seen, mark), PERIOD_S)

    def wake(self) -> None:
        """Asks for a pass soon, because something outside the ledger has changed."""
        self._is_woken = True
        self._store.wake()

    def interrupt(self) -> None:
        """Ends the current pass, so that it drops the secrets that it holds while it waits."""
        if self._pass is not None and not self._pass.expired():
            self._pass.reschedule(0)

    async def _run_pass(self) -> str:
        with self._store.view() as state:
            is_member = self._members.includes_me(state)
            is_witness = self._members.is_witness(state)
        current = Pass(self._replica.status(), is_member, is_witness)
        try:
            for task in self._tasks:
                await task(current)
        except QkmsError as error:
            log.info("upkeep.waiting", code=error.code, reason=error.message)
            return error.message
        return current.problem if current.has_leader else "there is no leader"

    def _needs_pass(self, seen: int, mark: _Mark, state: State) -> bool:
        """Whether a command applied since `seen` may need a step now. Most only use keys, and need none."""
        if self._store.applied <= seen or self._is_woken:
            return self._is_woken
        due_ms = state.next_due_ms()
        rewrapping = len(state.versions.counts["epoch"]) > 1
        return rewrapping or (due_ms is not None and due_ms <= state.time_ms) or _mark(state) != mark


def _mark(state: State) -> _Mark:
    """Returns a value that changes whenever something changes that the steps work on, apart from keys."""
    tables = (
        *(state.roots, state.nodes, state.members, state.join_tokens, state.handovers, state.root_refusals),
        *(state.link_alarms, state.cluster_versions, state.recovery, state.restores, state.unconfirmed),
        *(state.declarations, state.attachments, state.exposures),
    )
    epochs = state.active_epoch, state.staged_epoch, state.root_requested, state.root_needed
    return (*epochs, *(table.changes for table in tables))
