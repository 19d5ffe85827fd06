"""Liveness: what a cluster must reach by itself once the faults are over."""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from uuid import uuid4

from qkms_chaos.simulation.cluster.cluster import RECOVERY_TIMEOUT_S, Cluster
from qkms_chaos.simulation.cluster.host import Host
from qkms_chaos.simulation.cluster.rpc.call import ClientCall
from qkms_client import QkmsError
from qkms_node.keys.grade import Grade
from qkms_node.ledger.commands import AnchorAudit, AnyCommand, Outcome
from qkms_node.ledger.keys.transitions import DECRYPTS
from qkms_node.ledger.roots.exposure import is_next_reserved
from qkms_node.ledger.roots.records import EpochState
from qkms_node.ledger.roots.recovery import is_kept_for_secret
from qkms_node.ledger.sites.records import RootPolicy
from qkms_node.ledger.sites.topology import get_declaration
from qkms_node.ledger.state import State

IDLE_S = 2.5
"""The time without a command after which the background loops count as idle."""


class Recovery:
    """Checks the invariant `recovers`, and `ledgers-agree` and `audited` at the end of the run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._last_command = 0.0, ""
        self._leader_was_chosen = False  # by an operator, which overrides the preferred site
        cluster.truth.listeners.append(self._note)
        cluster.transport.disturbers.append(self._note_call)

    async def wait(self) -> None:
        """Returns when the cluster is at rest; reports a breach if that takes too long."""
        if not await self._cluster.wait_until(lambda: not any(self._list_problems())):
            problems = "; ".join(self._list_problems())
            self._cluster.runtime.breach("recovers", f"after {RECOVERY_TIMEOUT_S:g} s without a fault: {problems}")

    async def rotate(self) -> None:
        """Has a random voter lead, and returns when the cluster is at rest with a new root."""
        cluster = self._cluster
        successor = cluster.runtime.make_rng("last leader").choice(cluster.truth.voters)
        epoch = cluster.truth.active_epoch
        with suppress(QkmsError):  # it may lead already, or hand leadership on
            await cluster.operator.transfer_leadership(successor)
        await cluster.retry(partial(cluster.operator.rotate_root, request_id=uuid4()))
        if not await cluster.wait_until(lambda: cluster.truth.active_epoch > epoch):
            waiting = [host.node._background.describe_waiting() for host in cluster.members if host.node]
            cluster.runtime.breach("recovers", f"the root does not rotate: {'; '.join(filter(None, waiting))}")
        await self.wait()

    async def verify(self) -> None:
        """Compares the ledgers of the members, and has each verify its audit."""
        cluster = self._cluster
        runtime = self._cluster.runtime
        stores = [host.node.base.store for host in cluster.members if host.node is not None]
        await cluster.wait_until(lambda: len({store.revision for store in stores}) == 1)
        if not await cluster.wait_until(lambda: len({store.digest() for store in stores}) == 1, 5.0):
            runtime.breach("ledgers-agree", f"the members' states differ: {[store.digest() for store in stores]}")
        active = cluster.truth.roots[cluster.truth.active_epoch]
        shown = (await cluster.operator.status()).root
        if shown and shown.epoch == active.epoch and shown.wrapped_for_recovery != bool(active.recovery_sealed):
            runtime.breach("qkd-between-sites", f"the status hides the recovery envelope of epoch {active.epoch}")
        for host in cluster.members:
            if not host.went_back_to:  # a reverted disk has lost records, which is what a verification reports
                for verdict in await cluster.operator.verify_audit(host.name):
                    if not verdict.intact:
                        runtime.breach("audited", f"{host.name}, {verdict.chain}: {verdict.problem}")

    def _note(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if not isinstance(command, AnchorAudit):
            self._last_command = self._cluster.runtime.now, type(command).__name__

    def _note_call(self, node: str, call: ClientCall) -> None:
        self._leader_was_chosen |= call.served.method.endswith("/TransferLeadership")

    def _list_problems(self) -> Iterator[str]:
        time, command = self._last_command
        if self._cluster.runtime.now < time + IDLE_S:
            yield f"the nodes still propose {command}"
        yield from self.list_unfinished()

    def list_unfinished(self) -> Iterator[str]:
        """Yields each way in which the cluster is not healthy yet."""
        cluster = self._cluster
        leader = cluster.leader
        if leader is None or leader.node is None:
            yield "there is no leader"
            return
        configuration = leader.node.base.replica.status().configuration
        if set(configuration.members) != set(cluster.truth.members) or set(configuration.voters) != set(
            cluster.truth.voters
        ):
            yield f"Raft has other members than the ledger: {configuration}"
        with leader.node.base.store.view() as state:
            yield from self._list_ledger_problems(state)
            yield from self._list_leader_problems(leader.name, get_declaration(state).preferred_site)
        for host in cluster.members:
            yield from (f"{host.name} {problem}" for problem in self._list_node_problems(host))

    def _list_leader_problems(self, leader: str, preferred: str) -> Iterator[str]:
        sites = self._cluster.plan.topology
        is_binding = preferred in sites.list_sites(self._cluster.truth.voters) and not self._leader_was_chosen
        if leader in sites.witnesses:
            yield f"the witness {leader} leads"
        elif is_binding and sites.site_of[leader] != preferred:
            yield f"{leader} leads, although the site {preferred} is preferred"

    def _list_ledger_problems(self, state: State) -> Iterator[str]:
        cluster = self._cluster
        active = state.roots.get(state.active_epoch)
        if (
            active is None
            or state.staged_epoch
            or state.root_requested
            or state.root_needed
            or is_next_reserved(state)
        ):
            yield "a root epoch is pending"
            return
        wants_qkd = cluster.qkd is not None and get_declaration(state).root_policy is not RootPolicy.PQC_ONLY
        if (
            wants_qkd
            and len(cluster.plan.topology.list_sites(cluster.truth.voters)) > 1
            and active.grade is Grade.PQC
        ):
            yield f"root epoch {active.epoch} has no QKD"
        needed = {session.epoch for session in state.sessions.values()}
        needed |= {key.epoch for key in state.sae_keys.values() if key.sealed}
        needed |= {wrapping.epoch for wrapping in state.wrappings.values()}
        if active.grade is Grade.PQC:
            used = state.versions.counts["epoch"]
            needed |= {epoch for epoch in used if state.roots[epoch].grade is not Grade.PQC}
            needed |= {epoch for epoch in state.roots if is_kept_for_secret(state, epoch)}
        for root in state.roots.values():
            if root.state is EpochState.RETIRED and root.epoch not in needed:
                yield f"root epoch {root.epoch} is not destroyed"
        if state.unconfirmed:
            yield f"versions wait for confirmations: {sorted(state.unconfirmed)}"

    def _list_node_problems(self, host: Host) -> Iterator[str]:
        truth = self._cluster.truth
        if host.node is None:
            yield "is down"
            return
        base = host.node.base
        background = host.node._background
        if base.store.revision != truth.latest.revision or not base.replica.status().may_vote:
            yield "has not caught up"
        wanted = truth.roots_in_use if host in self._cluster.holders else []
        if base.roots.held() != [(root.epoch, root.commitment) for root in wanted]:
            yield f"holds the epochs {base.roots.open_epochs()}, not {[root.epoch for root in wanted]}"
        if waiting := background.describe_waiting():
            yield f"waits: {waiting}"
        if background.anchorer.failure and not host.went_back_to:
            yield f"cannot audit: {background.anchorer.failure}"
        for key, number, wrapped in background.versions._opened:
            version = truth.latest.versions[key, number]
            if version.wrapped != wrapped or version.state not in DECRYPTS:
                yield f"keeps keys/{key}/versions/{number} in memory"
