"""An attacker who records all traffic between sites and with witnesses, and breaks all but QKD, AES and SHA-256.

It looks for envelopes in the recorded bytes, so it does not matter which message carries one. It trusts neither
the sites nor the paths in the ledger; it reads there only which grades are claimed.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import cast

from qkms.crypto.hybrid_encryption import decrypt_with
from qkms.crypto.kem import HybridCiphertext, HybridPrivateKey, HybridPublicKey, SharedSecrets, encapsulate
from qkms_chaos.simulation.cluster.checks.envelopes import Envelopes, Wrapped
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import CLUSTER_ID
from qkms_node.keys.grade import Grade
from qkms_node.keys.root import commitment, derive_kek
from qkms_node.keys.root_envelope import EnvelopeRejected, unwrap_root
from qkms_node.keys.secret import SECRET_BYTES, QkdSecret, RootSecret
from qkms_node.keys.version import VersionBinding, WrapRejected, unwrap_version
from qkms_node.ledger.commands import AnyCommand, Outcome
from qkms_node.ledger.keys.records import VersionRecord
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.state import State


@dataclass(frozen=True)
class _BrokenKey:
    """Stands in for a private key: it knows the shared secrets of every ciphertext."""

    public: HybridPublicKey
    secrets: dict[HybridCiphertext, SharedSecrets]

    def decapsulate(self, ciphertext: HybridCiphertext) -> SharedSecrets:
        return self.secrets[ciphertext]


class Eavesdropper:
    """Holds `qkd-between-sites`."""

    def __init__(self, cluster: Cluster, envelopes: Envelopes) -> None:
        self._cluster = cluster
        self._envelopes = envelopes
        self._traffic = bytearray()
        self._secrets: dict[HybridCiphertext, SharedSecrets] = {}
        self._epochs: dict[bytes, RootRecord] = {}  # by commitment; also those that are forgotten or lost
        cluster.network.taps.append(self._record)
        cluster.truth.listeners.append(self._note_epoch)

        def watch(public: HybridPublicKey) -> tuple[HybridCiphertext, SharedSecrets]:
            ciphertext, self._secrets[ciphertext] = result = encapsulate(public)
            return result

        cluster.runtime.substitute(encapsulate, watch)

    def attack(self) -> None:
        """Opens all that it can, and reports a breach if that includes a root or version of grade QKD_PQC."""
        runtime, opened = self._cluster.runtime, {}
        for wrapped in self._envelopes.for_nodes:
            if self._has_seen(wrapped.envelope.sealed):
                for epoch, root in self._identify(self._open(wrapped)):
                    opened[epoch.epoch] = root
                    if epoch.grade is not Grade.PQC:
                        runtime.breach(
                            "qkd-between-sites",
                            f"an eavesdropper opens root epoch {epoch.epoch} of grade {epoch.grade.name} with the "
                            f"envelope from {wrapped.maker} for {wrapped.bound.node_id}",
                        )
        for name, version in self._unwrap_versions(opened):
            runtime.reach("an eavesdropper opens a key of grade PQC")
            if version.grade is Grade.QKD_PQC:
                runtime.breach("qkd-between-sites", f"an eavesdropper opens {name} of grade QKD_PQC")
        self._attack_recovery()

    def _attack_recovery(self) -> None:
        runtime, in_use = (
            self._cluster.runtime,
            {root.commitment: root for root in self._cluster.truth.roots_in_use},
        )
        for wrapped in self._envelopes.for_recovery:
            if not self._has_seen(wrapped.sealed[-2 * SECRET_BYTES :]):
                continue
            root = RootSecret(decrypt_with(self._break(wrapped.public), wrapped.sealed, wrapped.purpose))
            for epoch, _ in self._identify(root):
                if epoch.grade is not Grade.PQC and epoch.commitment in in_use:
                    runtime.reach("an eavesdropper opens a recovery envelope")
                    if not in_use[epoch.commitment].recovery_sealed:
                        runtime.breach(
                            "qkd-between-sites",
                            f"a recovery envelope exposes epoch {epoch.epoch}, and its status does not say so",
                        )

    def _record(self, sender: str, receiver: str, data: bytes) -> None:
        sites = self._cluster.plan.topology
        if not sites.share_site(sender, receiver) or sender in sites.witnesses or receiver in sites.witnesses:
            self._traffic += data

    def _note_epoch(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if outcome.root is not None:
            self._epochs[outcome.root.commitment] = outcome.root

    def _has_seen(self, data: bytes) -> bool:
        """Half of it suffices: the end of a snapshot chunk may cut it in two."""
        middle = len(data) // 2
        return data[:middle] in self._traffic or data[middle:] in self._traffic

    def _break(self, public: HybridPublicKey) -> HybridPrivateKey:
        return cast(HybridPrivateKey, _BrokenKey(public, self._secrets))

    def _open(self, wrapped: Wrapped) -> RootSecret | None:
        for key in self._list_keys(wrapped.bound.qkd_key_id):
            with suppress(EnvelopeRejected):
                return unwrap_root(wrapped.envelope, wrapped.bound, self._break(wrapped.public), key)
        return None

    def _list_keys(self, key_id: str) -> list[QkdSecret | None]:
        """What it can try as an envelope's QKD key: zeros, which stand for none, and keys that crossed no link."""
        if not key_id:
            return [None]
        deliveries = self._cluster.qkd.deliveries.values() if self._cluster.qkd is not None else ()
        known = [delivery.key for delivery in deliveries if not delivery.is_quantum]
        return [QkdSecret(key) for key in (bytes(SECRET_BYTES), *known)]

    def _identify(self, root: RootSecret | None) -> Iterator[tuple[RootRecord, RootSecret]]:
        """Yields the epoch of this root, unless it was never staged."""
        for epoch in self._epochs.values():
            if root is not None and commitment(root, CLUSTER_ID, epoch.epoch) == epoch.commitment:
                yield epoch, root

    def _unwrap_versions(self, roots: dict[int, RootSecret]) -> Iterator[tuple[str, VersionRecord]]:
        wrapped = {
            version.wrapped: (facts.keys[key], version)
            for facts in self._cluster.truth.history
            for (key, _), version in facts.versions.items()
            if version.wrapped and version.epoch in roots
        }
        for key, version in wrapped.values():
            if self._has_seen(version.wrapped):
                bound = VersionBinding(key.key_id, version.version, key.algorithm, version.epoch)
                with suppress(WrapRejected):
                    unwrap_version(derive_kek(roots[version.epoch], version.epoch), version.wrapped, bound)
                    yield f"keys/{key.key_id}/versions/{version.version}", version
