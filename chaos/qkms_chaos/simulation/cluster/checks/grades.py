"""Compares the grades in the ledger with what the simulated links delivered."""

from qkms.crypto.kem import HybridPublicKey
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_node.keys.grade import Grade
from qkms_node.keys.root_envelope import Binding, RootEnvelope, wrap_root
from qkms_node.keys.secret import QkdSecret, RootSecret
from qkms_node.ledger.commands import AnyCommand, Outcome, ReplaceEnvelope, RewrapVersions, StageRoot
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.state import State


class Grades:
    """Holds `honest-grade`, and the nodes' part of `qkd-key-once`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._breach = cluster.runtime.breach
        self._deliveries = cluster.qkd.deliveries if cluster.qkd is not None else {}
        self._used: dict[str, int] = {}  # the epoch of each QKD key
        cluster.truth.listeners.append(self._check)
        wrap = wrap_root

        def watch(
            root: RootSecret, bound: Binding, public: HybridPublicKey, psk: QkdSecret | None
        ) -> RootEnvelope:
            delivery = self._deliveries.get(bound.qkd_key_id)
            if bound.qkd_key_id and not (psk and delivery and psk.reveal() == delivery.key):
                self._breach("honest-grade", f"an envelope names QKD key {bound.qkd_key_id}, but is not under it")
            return wrap(root, bound, public, psk)

        cluster.runtime.substitute(wrap_root, watch)

    def _check(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if not outcome.changed:
            return
        if isinstance(command, StageRoot):
            self._use(command.epoch, *(share.qkd_key_id for share in command.shares.values()))
            if self._cluster.plan.policy == "require_qkd" and command.grade is Grade.PQC and command.shares:
                self._breach("honest-grade", f"epoch {command.epoch} has no QKD, which the policy requires")
        elif isinstance(command, ReplaceEnvelope):
            self._use(command.epoch, command.share.qkd_key_id)
        if outcome.root is not None and outcome.root.grade is not Grade.PQC:
            self._check_root(outcome.root)
        if outcome.version is not None or isinstance(command, RewrapVersions):
            for (key, number), version in state.versions.items():
                if (
                    version.wrapped
                    and version.grade is Grade.QKD_PQC
                    and state.roots[version.epoch].grade is Grade.PQC
                ):
                    self._breach(
                        "honest-grade", f"keys/{key}/versions/{number} claims QKD under a root without it"
                    )

    def _use(self, epoch: int, *key_ids: str) -> None:
        for key_id in filter(None, key_ids):
            if key_id in self._used:
                self._breach(
                    "qkd-key-once", f"QKD key {key_id} is used in epochs {self._used[key_id]} and {epoch}"
                )
            self._used[key_id] = epoch

    def _check_root(self, root: RootRecord) -> None:
        claim = f"epoch {root.epoch} has grade {root.grade.name}"
        if not root.qkd_key_ids:
            self._breach("honest-grade", f"{claim} without a QKD key")
        for node, envelope in root.shares.items():
            key = self._deliveries.get(envelope.qkd_key_id)
            if key is None or key.master_s is None or (key.master, key.slave) != (envelope.leader_id, node):
                self._breach("honest-grade", f"{claim}, but no link delivered the key of {node}'s envelope")
            elif key.relayed and not root.relays:
                self._breach("honest-grade", f"{claim} and names no relay, but {node}'s key passed one")
