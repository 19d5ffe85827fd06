"""Checks the invariant `removal-ends-access`: in a cluster at rest, no removed machine knows the active root."""

from collections import defaultdict

from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_node.keys.secret import RootSecret
from qkms_node.ledger.commands import AnyCommand, Outcome
from qkms_node.ledger.state import State
from qkms_node.service.root_store.roots import RootId, RootStore


class Removals:
    """Follows machines, not ids: a node that joins under a removed id has another disk."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._holders: defaultdict[RootId, set[tuple[str, int]]] = defaultdict(set)  # the id and the disk's number
        self._members: set[str] = set()
        self._last_removed_disk: dict[str, int] = {}
        store = RootStore.store_all

        async def watch_store(own: RootStore, roots: dict[RootId, RootSecret]) -> None:
            host = cluster.hosts[cluster.runtime.current.name]
            for root in roots:
                self._holders[root].add((host.name, host.disk_number))
            await store(own, roots)

        cluster.runtime.patch(RootStore, "store_all", watch_store)
        cluster.truth.listeners.append(self._follow_ledger)

    def _follow_ledger(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        for name in self._members - state.members.keys():
            self._last_removed_disk[name] = self._cluster.hosts[name].disk_number
        self._members = set(state.members)
        for root in state.roots.values():
            for name in root.shares:  # it can open its envelope in any copy of the log
                self._holders[root.epoch, root.commitment].add((name, self._cluster.hosts[name].disk_number))

    def check(self) -> None:
        """Reports each removed machine that has had the active root, or an envelope of it."""
        truth = self._cluster.truth
        root = truth.roots[truth.active_epoch]
        for name, disk in sorted(self._holders[root.epoch, root.commitment]):
            if disk <= self._last_removed_disk.get(name, -1):
                self._cluster.runtime.breach("removal-ends-access", f"the removed {name} knows epoch {root.epoch}")
