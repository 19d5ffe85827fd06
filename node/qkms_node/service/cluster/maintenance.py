"""The node's background work: root envelopes, staged versions, root epochs, membership, and scheduled changes.

One loop wakes when the ledger changes in more than the use of keys, or a short period ends. It wipes destroyed
versions, then calls the next step of the voter and the witness, and on the leader also of the seeder and others.
All steps are idempotent, so waking too often or failing half-way is harmless. Errors are logged, shown in the
status, and retried. If a step fails unexpectedly, for example over a ledger record it cannot handle, the other
steps still run. Keys are rotated by a separate loop (`rotation`), because generating some kinds takes seconds.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import structlog

from qkms_node.consensus.model.replica import Replica, ReplicaStatus, Role
from qkms_node.errors import QkmsError, fault
from qkms_node.ledger.commands import AdvanceTime
from qkms_node.ledger.state import State
from qkms_node.service.cluster.reconciler import Membership
from qkms_node.service.cluster.versions import ClusterVersions
from qkms_node.service.keys.evidence import Witness
from qkms_node.service.keys.versions import Versions
from qkms_node.service.ledger_store import LedgerStore
from qkms_node.service.members import Members
from qkms_node.service.proposer import Proposer
from qkms_node.service.qkd.links import Links
from qkms_node.service.qkd.monitoring.reporting import AlarmReporter
from qkms_node.service.root_epochs.pruning import EpochPruner
from qkms_node.service.root_epochs.recovery import Recovery
from qkms_node.service.root_epochs.redistribution import Redistribution
from qkms_node.service.root_epochs.rewrapper import Rewrapper
from qkms_node.service.root_epochs.seeder import Seeder
from qkms_node.service.root_epochs.voter import Voter
from qkms_node.service.root_store.roots import RootStore, RootStoreError

log = structlog.get_logger(__name__)

PERIOD_S = 0.5

# Limits how often the loop runs during a stream of writes.
PAUSE_S = 0.02


_Mark = tuple[int, ...]


def _mark(state: State) -> _Mark:
    """Changes with everything that the steps work on, other than keys."""
    tables = (
        *(state.roots, state.nodes, state.members, state.join_tokens, state.handovers, state.root_refusals),
        *(state.link_alarms, state.cluster_versions, state.recovery, state.restores, state.unconfirmed),
    )
    epochs = state.active_epoch, state.staged_epoch, state.root_requested, state.root_needed
    return (*epochs, *(table.changes for table in tables))


class Upkeep:
    """The node's background loop."""

    def __init__(
        self,
        replica: Replica,
        store: LedgerStore,
        roots: RootStore,
        voter: Voter,
        seeder: Seeder,
        redistribution: Redistribution,
        recovery: Recovery,
        rewrapper: Rewrapper,
        proposer: Proposer,
        versions: Versions,
        now_ms: Callable[[], int],
        members: Members,
        membership: Membership,
        links: Links,
        witness: Witness,
        reporter: AlarmReporter,
        pruner: EpochPruner,
        cluster_versions: ClusterVersions,
    ) -> None:
        self._replica = replica
        self._store = store
        self._roots = roots
        self._voter = voter
        self._seeder = seeder
        self._redistribution = redistribution
        self._recovery = recovery
        self._rewrapper = rewrapper
        self._proposer = proposer
        self._versions = versions
        self._now_ms = now_ms
        self._members = members
        self._membership = membership
        self._links = links
        self._witness = witness
        self._reporter = reporter
        self._pruner = pruner
        self._cluster_versions = cluster_versions
        self._passed_on = (0, 0.0)
        self._trouble = self._found = ""

    @property
    def waiting(self) -> str:
        """What the root epochs wait for at this node; empty: nothing."""
        if self._roots.sealed:
            return f"this node is sealed: {self._roots.reason}"
        parts = (self._voter, self._seeder, self._redistribution, self._rewrapper)
        return next((part.waiting for part in parts if part.waiting), "") or self._trouble

    @property
    def warnings(self) -> list[str]:
        """Warnings about the root, for the node's status."""
        return self._seeder.warnings

    async def run(self) -> None:
        """Runs forever."""
        while True:
            seen = self._store.applied
            with self._store.view() as state:
                mark = _mark(state)
            self._found = ""
            try:
                await self._pass()
            except QkmsError as error:
                self._found = error.message
                log.info("upkeep.waiting", code=error.code, reason=error.message)
            self._trouble = self._found
            await asyncio.sleep(PAUSE_S)
            await self._store.wait_for(partial(self._concerns, seen, mark), PERIOD_S)

    def _concerns(self, seen: int, mark: _Mark, state: State) -> bool:
        """Whether a command applied since `seen` may need a step now. Most only use keys, and need none."""
        if self._store.applied <= seen:
            return False
        due_ms = state.next_due_ms()
        unfinished = state.unconfirmed or len(state.versions.counts["epoch"]) > 1
        return bool(unfinished) or (due_ms is not None and due_ms <= state.time_ms) or _mark(state) != mark

    async def _attempt(self, step: str, work: Awaitable[None]) -> None:
        try:
            await work
        except QkmsError:
            raise
        except RootStoreError as error:
            self._found = f"{step} failed: {error}"
            log.error("upkeep.step_failed", step=step, reason=str(error), **fault(error))
        except Exception as error:
            self._found = f"{step} failed with an internal error; see the log of this node"
            log.error("upkeep.step_failed", step=step, **fault(error))

    async def _pass(self) -> None:
        self._versions.sweep()
        with self._store.view() as state:
            is_member = self._members.holds_me(state)
            peers = self._members.peers(state)
            self._links.follow(self._members.sae_id(state), {n: m.sae_id for n, m in peers.items()})
        status = self._replica.status()
        if status.leader_id is None:
            self._found = "there is no leader"
            return
        leads = status.role is Role.LEADER
        if not leads:
            self._membership.rest()
            self._seeder.waiting = self._rewrapper.waiting = ""
        if not is_member:
            # It may use the keys it holds until its reads become stale, but receives nothing more.
            self._voter.waiting, self._seeder.waiting = "this node was removed from the cluster", ""
        else:
            await self._attempt("reporting link alarms", self._reporter.step())
            if not self._roots.sealed:
                await self._take_roots(status)
        if leads:
            await self._attempt("changing members", self._membership.step(self._now_ms()))
            await self._attempt("raising the cluster version", self._cluster_versions.step())
            if is_member and not self._roots.sealed:
                await self._attempt("seeding a root epoch", self._seeder.step())
                await self._attempt("rewrapping keys", self._rewrapper.step())
            await self._attempt("deleting aborted epochs", self._pruner.step())
            await self._pass_time_on()

    async def _take_roots(self, status: ReplicaStatus) -> None:
        assert status.leader_id is not None
        if status.staleness_s is not None:
            await self._attempt("erasing ended roots", self._voter.erase_ended())
        leader, connected = status.leader_id, status.connected
        await self._attempt("registering this node", self._voter.register())
        await self._attempt("opening root envelopes", self._voter.catch_up())
        await self._attempt("sealing the root to the recovery key", self._recovery.step(leader, connected))
        with self._store.view() as state:
            peers = self._seeder.peers(state)
        await self._attempt("distributing the root", self._redistribution.redistribute(leader, connected, peers))
        await self._attempt("checking staged versions", self._witness.step())

    async def _pass_time_on(self) -> None:
        with self._store.view() as state:
            due_ms, ledger_ms = state.next_due_ms(), state.time_ms
        if due_ms is None or due_ms > self._now_ms():
            return
        now, (last_ms, at) = asyncio.get_running_loop().time(), self._passed_on
        # If this node's clock is ahead of the cluster's time, the same entry stays due: do not repeat it at once.
        if due_ms <= ledger_ms or due_ms != last_ms or now >= at + PERIOD_S:
            self._passed_on = due_ms, now
            await self._proposer.effect(AdvanceTime())
