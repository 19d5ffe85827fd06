"""Compares the grades in the ledger with what the simulated links delivered."""

from qkms_chaos.simulation.cluster.checks.envelopes import Envelopes
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.truth import find_activated
from qkms_node.keys.grade import Grade
from qkms_node.ledger.commands import (
    AnyCommand,
    FinishRestore,
    Outcome,
    ReplaceEnvelope,
    RewrapVersions,
    StageRoot,
)
from qkms_node.ledger.roots.protection_grade import find_protection_grade
from qkms_node.ledger.roots.records import EpochState, RootRecord
from qkms_node.ledger.sites.topology import get_declaration
from qkms_node.ledger.state import State


class Grades:
    """Checks the invariant `honest-grade`, and the nodes' part of `qkd-key-once`."""

    def __init__(self, cluster: Cluster, envelopes: Envelopes) -> None:
        self._cluster = cluster
        self._envelopes = envelopes
        self._breach = cluster.runtime.breach
        self._deliveries = cluster.qkd.deliveries if cluster.qkd is not None else {}
        self._used: dict[str, int] = {}  # the epoch of each QKD key
        self._restored: set[int] = set()  # the epochs of the last restored backup
        cluster.truth.listeners.append(self._check)

    def finish(self) -> None:
        """Checks that each envelope is under the QKD key that it names."""
        for wrapped in self._envelopes.for_nodes:
            key_id = wrapped.bound.qkd_key_id
            delivery = self._deliveries.get(key_id)
            if key_id and not (delivery and wrapped.qkd_key == delivery.key):
                self._breach("honest-grade", f"an envelope names QKD key {key_id}, but is not under it")

    def _check(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if not outcome.changed:
            return
        if isinstance(command, StageRoot):
            self._use(command.epoch, *(share.qkd_key_id for share in command.shares.values()))
            self._check_policy(state.roots[command.epoch], state)
        elif isinstance(command, ReplaceEnvelope):
            self._use(command.epoch, command.share.qkd_key_id)
        elif activated := find_activated(state):
            self._check_activated(activated)
            self._restored.discard(activated.epoch)
        elif isinstance(command, FinishRestore):
            self._restored = set(state.roots)
        if (root := outcome.root or find_activated(state)) and root.grade is not Grade.PQC:
            self._check_root(root)
        if outcome.version is not None or isinstance(command, RewrapVersions):
            for (key, number), version in state.versions.items():
                if (
                    version.wrapped
                    and find_protection_grade(state.roots, version) is Grade.QKD_PQC
                    and state.roots[version.epoch].grade is Grade.PQC
                ):
                    self._breach(
                        "honest-grade", f"keys/{key}/versions/{number} claims QKD under a root without it"
                    )

    def _check_policy(self, root: RootRecord, state: State) -> None:
        plan = self._cluster.plan
        declared = get_declaration(state).root_policy
        has_two_sites = len(plan.topology.list_sites(root.voters)) > 1
        known = [node for node in root.voters if node == root.leader_id or node in state.attachments]
        policies = [str(declared)] if declared else [plan.get_policy(node) for node in known]
        replaces_qkd = bool(state.active_epoch) and state.active_root().grade is not Grade.PQC
        if root.grade is Grade.PQC and (has_two_sites or replaces_qkd) and "require_qkd" in policies:
            self._breach("honest-grade", f"epoch {root.epoch} has no QKD, which the policy requires")

    def _use(self, epoch: int, *key_ids: str) -> None:
        for key_id in filter(None, key_ids):
            if key_id in self._used:
                self._breach(
                    "qkd-key-once", f"QKD key {key_id} is used in epochs {self._used[key_id]} and {epoch}"
                )
            self._used[key_id] = epoch

    def _check_activated(self, root: RootRecord) -> None:
        """Reports a breach if a root that has just been activated claims QKD without a QKD key.

        This cannot be checked later, because a restore drops the root's path, which may have its only QKD key.
        """
        has_key = root.qkd_key_ids or any(hop.qkd_key_id for hop in root.path or ())
        if root.grade is not Grade.PQC and not has_key:
            self._breach("honest-grade", f"epoch {root.epoch} has grade {root.grade.name} without a QKD key")

    def _check_root(self, root: RootRecord) -> None:
        claim = f"epoch {root.epoch} has grade {root.grade.name}"
        # A restored root keeps its grade but gets new voters. Its own were checked when it became active.
        has_own_voters = root.state is EpochState.ACTIVE and root.epoch not in self._restored
        if has_own_voters and len(self._cluster.plan.topology.list_sites(root.voters)) < 2:
            self._breach("honest-grade", f"{claim}, but its voters are in one site")
        for node, envelope in root.shares.items():
            key = self._deliveries.get(envelope.qkd_key_id)
            if key is None or key.master_s is None or (key.master, key.slave) != (envelope.leader_id, node):
                self._breach("honest-grade", f"{claim}, but no link delivered the key of {node}'s envelope")
            elif key.relayed and not root.relays:
                self._breach("honest-grade", f"{claim} and names no relay, but {node}'s key passed one")
