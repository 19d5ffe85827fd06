"""Checks that the operator's shares work at every moment, however their creation or replacement ends."""

from collections.abc import Mapping, Sequence

from qkms.crypto.backup import unwrap_file_key
from qkms.crypto.kem import HybridPublicKey
from qkms.errors import SealedRejected
from qkms.v1 import cluster_pb2 as pb
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import CLUSTER_ID
from qkms_client.backups.backup_file import join_share_texts
from qkms_client.flows.recovery.roots import _unwrap_root
from qkms_node.ledger.commands import AnyCommand, Outcome
from qkms_node.ledger.roots.recovery import present_set
from qkms_node.ledger.roots.restore import IN_USE
from qkms_node.ledger.state import State
from qkms_node.service.backups.capture import Backup


class Shares:
    """Checks the invariant `shares-work`. `held` has the shares that the operator has stored, by recovery set."""

    def __init__(self, cluster: Cluster, held: Mapping[str, Sequence[str]]) -> None:
        self._runtime = cluster.runtime
        self._held = held
        self._opened: dict[tuple[int, int], bytes] = {}  # the last envelope, by history and epoch
        cluster.truth.listeners.append(self._check_ledger)
        add_file_key = Backup._add_file_key

        def watch(backup: Backup, header: pb.BackupHeader, public: HybridPublicKey, secret: bytes) -> bytes:
            file_key = add_file_key(backup, header, public, secret)
            if header.recovery_set_id:
                self._check_file(header)
            return file_key

        cluster.runtime.patch(Backup, "_add_file_key", watch)

    def _check_file(self, header: pb.BackupHeader) -> None:
        """Opens the key of a backup or segment that a node begins."""
        try:
            key = join_share_texts(self._held[header.recovery_set_id])
            secret = key.secret if header.has_secret else b""
            unwrap_file_key(key.private, header.sealed_file_key, header.cluster_id, key.set_id, secret)
        except KeyError, SealedRejected:
            self._breach(f"no stored shares open a backup of {header.node_id}")

    def _check_ledger(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        after = f"after {type(command).__name__}"
        present = present_set(state)
        if present and present not in self._held:
            self._breach(f"{after}, nobody has the shares of the recovery key")
            return
        if not state.active_epoch:  # a new cluster counts its histories and epochs anew
            self._opened.clear()
        for root in state.roots.values():
            place = state.history_id, root.epoch
            if root.state not in IN_USE or root.recovery_sealed == self._opened.get(place, b""):
                continue
            self._opened[place] = root.recovery_sealed
            envelope = pb.RecoverableRoot(epoch=root.epoch, sealed=root.recovery_sealed)
            try:
                _unwrap_root(envelope, CLUSTER_ID, join_share_texts(self._held[present]))
            except KeyError, SealedRejected:
                self._breach(f"{after}, no stored shares open root epoch {root.epoch}")

    def _breach(self, problem: str) -> None:
        self._runtime.breach("shares-work", problem)
