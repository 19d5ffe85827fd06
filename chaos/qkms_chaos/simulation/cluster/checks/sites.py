"""Compares what the ledger says about sites and paths with where machines are and where roots went."""

from collections import defaultdict

from qkms.batchable import SERVICE
from qkms.crypto.hkdf import Octets
from qkms_chaos.simulation.cluster.checks.audit import list_served
from qkms_chaos.simulation.cluster.checks.envelopes import Envelopes
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.rpc.call import ServerCall
from qkms_chaos.simulation.cluster.runtime.process import CURRENT
from qkms_chaos.simulation.cluster.truth import find_activated
from qkms_node.keys.grade import Grade
from qkms_node.keys.secret import KeyEncryptionKey, QkdSecret, RootSecret, Secret
from qkms_node.ledger.commands import AnyCommand, Outcome, RecordDirectHop, ReportAttachment
from qkms_node.ledger.roots.records import HopRecord, RootRecord
from qkms_node.ledger.sites.topology import has_sites, read_topology
from qkms_node.ledger.state import State
from qkms_node.service.root_store.roots import RootId, RootStore


class SiteChecks:
    """Checks the invariants `witness-holds-nothing`, `held-in-two-sites` and `true-path`."""

    def __init__(self, cluster: Cluster, envelopes: Envelopes) -> None:
        self._runtime = runtime = cluster.runtime
        self._sites = sites = cluster.plan.topology
        self._envelopes = envelopes
        self._deliveries = cluster.qkd.deliveries if cluster.qkd is not None else {}
        self._holders: defaultdict[RootId, set[str]] = defaultdict(set)  # that have ever stored it
        self._hops: dict[bytes, set[tuple[str, str]]] = {}  # ever recorded without a QKD key, by commitment
        cluster.truth.listeners.append(self._check)
        create = Secret.__init__
        store = RootStore.store_all

        def watch_secret(secret: Secret, data: Octets) -> None:
            create(secret, data)
            process = CURRENT.get()
            is_key = isinstance(secret, RootSecret | KeyEncryptionKey | QkdSecret)
            if is_key and process is not None and process.name in sites.witnesses:
                runtime.breach("witness-holds-nothing", f"{process.name} holds a {type(secret).__name__}")

        async def watch_store(own: RootStore, roots: dict[RootId, RootSecret]) -> None:
            for root in roots:  # even a call that is cancelled may store them
                self._holders[root].add(runtime.current.name)
            await store(own, roots)

        cluster.transport.observers.append(self)
        runtime.patch(Secret, "__init__", watch_secret)
        runtime.patch(RootStore, "store_all", watch_store)

    def call_began(self, node: str, call: ServerCall) -> None:
        """Does nothing."""

    def call_ended(self, node: str, call: ServerCall) -> None:
        """Does nothing."""

    def responded(self, node: str, call: ServerCall, response: bytes) -> None:
        if node in self._sites.witnesses and call.method.startswith(f"/{SERVICE}/"):
            for method in list_served(call.method, response):
                self._runtime.breach("witness-holds-nothing", f"{node} serves {method}")

    def finish(self) -> None:
        """Checks the envelopes that were made."""
        makers = defaultdict(set)
        for wrapped in self._envelopes.for_nodes:
            bound = wrapped.bound
            makers[wrapped.qkd_key != b"", bound.epoch, bound.node_id].add(wrapped.maker)
            if bound.node_id in self._sites.witnesses:
                self._runtime.breach("witness-holds-nothing", f"{wrapped.maker} wraps a root for {bound.node_id}")
            hops = self._hops.get(wrapped.commitment)
            if hops is not None and not wrapped.qkd_key and (wrapped.maker, bound.node_id) not in hops:
                self._runtime.breach(
                    "true-path",
                    f"epoch {bound.epoch} lacks the direct hop from {wrapped.maker} to {bound.node_id}",
                )
        if any(len(each) > 1 for each in makers.values()):
            self._runtime.reach("a holder takes over from another")

    def _check(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if not outcome.changed or not has_sites(state):
            return
        if isinstance(command, ReportAttachment):
            self._check_discovery(state)
        root = state.roots[command.epoch] if isinstance(command, RecordDirectHop) else outcome.root
        if activated := find_activated(state):
            self._check_activation(activated, state)
        if root is not None and root.grade is not Grade.PQC:
            self._check_path(root)

    def _check_path(self, root: RootRecord) -> None:
        direct = self._hops.setdefault(root.commitment, set())
        depth = {root.leader_id: 0}
        for hop in root.path or ():
            if problem := self._find_problem(hop):
                self._runtime.breach("true-path", f"epoch {root.epoch}, {hop.sender} to {hop.receiver}: {problem}")
            depth.setdefault(hop.receiver, depth.get(hop.sender, 0) + 1)
            if not hop.qkd_key_id:
                direct.add((hop.sender, hop.receiver))
                self._runtime.reach("a root passes within a site")
        if max(depth.values()) >= 3:
            self._runtime.reach("a root takes three hops")

    def _check_discovery(self, state: State) -> None:
        for nodes in read_topology(state).sites.values():
            if len({self._sites.site_of[node] for node in nodes}) > 1:
                self._runtime.breach("true-path", f"the ledger takes {', '.join(nodes)} for one site")

    def _check_activation(self, root: RootRecord, state: State) -> None:
        held = self._sites.list_sites(sorted(self._holders[root.epoch, root.commitment]))
        true_count = len(self._sites.list_sites(root.voters))
        # Until their KME has answered, nodes cannot know that they share a site.
        is_known = read_topology(state).count_sites(root.voters) == true_count
        if len(held) < 2 and (root.grade is not Grade.PQC or (true_count > 1 and is_known)):
            self._runtime.breach(
                "held-in-two-sites",
                f"epoch {root.epoch} of grade {root.grade.name} is active, held only in {held}",
            )

    def _find_problem(self, hop: HopRecord) -> str:
        if not hop.qkd_key_id:
            return "" if self._sites.share_site(hop.sender, hop.receiver) else "recorded as within a site"
        key = self._deliveries.get(hop.qkd_key_id)
        if key is None or not key.is_quantum or (key.master, key.slave) != (hop.sender, hop.receiver):
            return "no link between them delivered its key"
        ends = (hop.ends.source_kme, hop.ends.target_kme) if hop.ends else ("", "")
        if any(recorded not in (true, "") for recorded, true in zip(ends, key.kmes, strict=True)):
            return f"recorded as {hop.ends}, but its key came from {' and '.join(key.kmes)}"
        return ""
