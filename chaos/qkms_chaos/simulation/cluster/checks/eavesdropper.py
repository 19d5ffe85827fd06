"""An attacker who records all traffic between sites and with witnesses, has every backup and segment, and breaks
all but QKD, AES and SHA-256.

It looks for envelopes in the recorded bytes, so it does not matter which message carries one. It trusts neither
the sites nor the paths in the ledger; it reads there only which grades are claimed, and which roots the status
calls exposed. Whatever it opens may open more, so it repeats its attack until it learns nothing new.
For imported material it has a dictionary.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import cast

from qkms.crypto.backup import ChunkDecryptor, FrameReader, read_preamble, unwrap_file_key
from qkms.crypto.hybrid_encryption import decrypt_with
from qkms.crypto.kem import (
    MLKEM_CIPHERTEXT_BYTES,
    HybridCiphertext,
    HybridPrivateKey,
    HybridPublicKey,
    SharedSecrets,
    encapsulate,
)
from qkms.errors import BackupRejected, SealedRejected
from qkms_chaos.simulation.cluster.checks.dictionary import confirm_guess
from qkms_chaos.simulation.cluster.checks.envelopes import Envelopes, Wrapped
from qkms_chaos.simulation.cluster.checks.haystack import Haystack
from qkms_chaos.simulation.cluster.checks.segments import CopiedSegments
from qkms_chaos.simulation.cluster.cluster import Cluster
from qkms_chaos.simulation.cluster.configuration import CLUSTER_ID
from qkms_node.keys.grade import Grade
from qkms_node.keys.hierarchy.root import commitment, derive_kek
from qkms_node.keys.hierarchy.root_envelope import EnvelopeRejected, unwrap_root
from qkms_node.keys.hierarchy.version import VersionBinding, WrapRejected, unwrap_version
from qkms_node.keys.secret import SECRET_BYTES, QkdSecret, RootSecret
from qkms_node.ledger.commands import (
    AnyCommand,
    ImportKey,
    ImportVersion,
    Outcome,
    RewrapSecret,
    SetRecovery,
    WrappedSecret,
)
from qkms_node.ledger.keys.discarding import original_id
from qkms_node.ledger.roots import exposure
from qkms_node.ledger.roots.records import RootRecord
from qkms_node.ledger.state import State
from qkms_node.service.backups.capture import Capture
from qkms_node.service.restore.upload import read_header, read_roots
from qkms_node.service.root_store.recovery_secret import bind_secret


@dataclass(frozen=True)
class _BrokenKey:
    """Stands in for a private key: it knows the shared secrets of a ciphertext."""

    public: HybridPublicKey
    secrets: SharedSecrets

    def decapsulate(self, ciphertext: HybridCiphertext) -> SharedSecrets:
        return self.secrets


class Eavesdropper:
    """Checks the invariants `qkd-between-sites` and `no-guess-confirmed`.

    Whatever the attacker decrypts appears in the timeline.
    """

    def __init__(self, cluster: Cluster, envelopes: Envelopes) -> None:
        self._cluster = cluster
        self._envelopes = envelopes
        self._traffic = Haystack()
        self._backups: defaultdict[Capture, bytearray] = defaultdict(bytearray)  # also unfinished ones
        self._broken: dict[bytes, _BrokenKey] = {}  # by ML-KEM ciphertext
        self._epochs: dict[bytes, RootRecord] = {}  # by commitment; also those that are forgotten or lost
        self._roots: dict[bytes, RootSecret] = {}  # by commitment
        self._materials: dict[bytes, bytes] = {}  # of key versions, by check value
        self._wrapped_secrets: list[tuple[str, WrappedSecret]] = []  # with their sets; also refused ones
        self._secrets: dict[str, bytes] = {"": b""}  # by set; the first stands for none
        self._admitted: set[bytes] = set()  # the commitments of roots that a status has warned of
        self._imported_under_qkd: set[bytes] = set()  # check values
        self._segments = CopiedSegments(cluster.runtime)
        cluster.network.taps.append(self._record)
        cluster.truth.listeners += [self._note_epoch, self._note_exposure, self._note_import]
        take = Capture._take

        def watch(public: HybridPublicKey) -> tuple[HybridCiphertext, SharedSecrets]:
            ciphertext, secrets = result = encapsulate(public)
            self._broken[ciphertext.mlkem] = _BrokenKey(public, secrets)
            return result

        def copy(capture: Capture, piece: bytearray) -> bytes:
            self._backups[capture] += piece
            return take(capture, piece)

        cluster.runtime.substitute(encapsulate, watch)
        cluster.runtime.patch(Capture, "_take", copy)

    def attack(self) -> None:
        """Opens all that it can, and reports a breach if that includes a root or version of grade QKD_PQC."""
        self._open_node_envelopes()
        known = None
        while known != (known := (len(self._roots), len(self._materials), len(self._backups), len(self._secrets))):
            self._open_recovery_envelopes()
            self._open_backups()
            self._open_segments()
            self._unwrap_versions()
            self._unwrap_secrets()
        self._guess()

    def _guess(self) -> None:
        imported = {
            (original_id(key_id), version.version, version.check_value): version
            for facts in self._cluster.truth.history
            for (key_id, _), version in facts.versions.items()
            if version.grade is Grade.IMPORTED
        }
        for (key_id, number, _), version in imported.items():
            self._cluster.runtime.reach("an eavesdropper guesses imported material")
            if way := confirm_guess(key_id, version, self._has_seen):
                deed = f"an eavesdropper guesses keys/{key_id}/versions/{number} from {way}"
                self._cluster.runtime.breach("no-guess-confirmed", deed)

    def _open_node_envelopes(self) -> None:
        for wrapped in self._envelopes.for_nodes:
            if self._has_seen(wrapped.envelope.sealed) and (root := self._open(wrapped)):
                way = f"the envelope from {wrapped.maker} for {wrapped.bound.node_id}"
                for epoch in self._learn(root, way):
                    self._breach(f"opens root epoch {epoch.epoch} of grade {epoch.grade.name} with {way}")

    def _open_recovery_envelopes(self) -> None:
        for wrapped in self._envelopes.for_recovery:
            if not self._has_seen(wrapped.sealed[-2 * SECRET_BYTES :]):
                continue
            for secret in self._secrets.values():
                with suppress(SealedRejected):
                    root = decrypt_with(self._break(wrapped.sealed), wrapped.sealed, wrapped.purpose, secret)
                    self._cluster.runtime.reach("an eavesdropper opens a recovery envelope")
                    self._require_admitted(
                        self._learn(RootSecret(root), "a recovery envelope"), "a recovery envelope"
                    )

    def _open_backups(self) -> None:
        for capture, file in list(self._backups.items()):
            if records := self._decrypt_backup(bytes(file)):
                del self._backups[capture]
                self._cluster.runtime.reach("an eavesdropper opens a backup")
                self._traffic.extend(b"".join(records[1:]))
                for root in read_roots(records[0], CLUSTER_ID).values():
                    self._require_admitted(self._learn(root, "a backup"), "a backup")

    def _open_segments(self) -> None:
        for header, content in self._segments.decrypt(self._break, self._secrets.values(), self._roots.values()):
            self._traffic.extend(content)
            self._trace("a segment", f"root epoch {header.active_epoch}")
            epochs = [epoch for epoch in self._epochs.values() if epoch.epoch == header.active_epoch]
            if all(epoch.grade is not Grade.PQC and epoch.commitment not in self._admitted for epoch in epochs):
                self._breach(f"opens a segment of root epoch {header.active_epoch}, which claims QKD")

    def _decrypt_backup(self, file: bytes) -> list[bytes]:
        """Returns the records of a backup, as far as it was written; none if it cannot be opened."""
        encoded, before = read_preamble(file)
        header = read_header(encoded)
        wrapped = header.sealed_file_key
        file_key = b""
        bound = (header.cluster_id, header.recovery_set_id)
        for secret in self._secrets.values():
            with suppress(SealedRejected):
                file_key = unwrap_file_key(self._break(wrapped), wrapped, *bound, secret)
        if not file_key:
            return []
        chunks = ChunkDecryptor(file_key, before)
        plaintext = chunks.feed(file[len(before) :])
        with suppress(BackupRejected):
            plaintext += chunks.finish()
        return FrameReader().feed(plaintext)

    def _unwrap_versions(self) -> None:
        keks = defaultdict(list)  # histories may give one number to several roots
        for check, root in self._roots.items():
            epoch = self._epochs[check]
            keks[epoch.epoch].append((epoch, derive_kek(root, epoch.epoch)))
        wrapped = {
            version.wrapped: (facts.keys[key], version)
            for facts in self._cluster.truth.history
            for (key, _), version in facts.versions.items()
            if version.wrapped and version.epoch in keks
        }
        for key, version in wrapped.values():
            if version.check_value in self._materials or not self._has_seen(version.wrapped):
                continue
            bound = VersionBinding(key.key_id, version.version, key.algorithm, version.epoch)
            for epoch, kek in keks[version.epoch]:
                with suppress(WrapRejected):
                    material = unwrap_version(kek, version.wrapped, bound)
                    self._materials[version.check_value] = bytes(material.reveal())
                    self._trace(f"keys/{key.key_id}/versions/{version.version}", f"root epoch {version.epoch}")
                    if version.grade is Grade.PQC:
                        self._cluster.runtime.reach("an eavesdropper opens a key of grade PQC")
                    elif version.grade is Grade.QKD_PQC and epoch.grade is Grade.PQC:
                        self._breach(f"opens version {version.version} of keys/{key.key_id} of grade QKD_PQC")
                    elif version.check_value in self._imported_under_qkd and epoch.grade is Grade.PQC:
                        self._breach(f"opens version {version.version} of keys/{key.key_id}, imported under QKD")

    def _unwrap_secrets(self) -> None:
        for set_id, secret in self._wrapped_secrets:
            root = self._roots.get(secret.commitment)
            if root is not None and set_id not in self._secrets and self._has_seen(secret.wrapped):
                material = unwrap_version(
                    derive_kek(root, secret.epoch), secret.wrapped, bind_secret(set_id, secret.epoch)
                )
                self._secrets[set_id] = bytes(material.reveal())
                self._trace("a recovery secret", f"root epoch {secret.epoch}")

    def _require_admitted(self, epochs: list[RootRecord], way: str) -> None:
        for epoch in epochs:
            if epoch.commitment not in self._admitted:
                self._breach(f"opens root epoch {epoch.epoch} with {way}, although the status claims QKD for it")

    def _learn(self, root: RootSecret, way: str) -> list[RootRecord]:
        """Keeps a root, unless it was never staged. Returns its epoch if that is new and claims QKD."""
        new = [epoch for epoch in self._identify(root) if epoch.commitment not in self._roots]
        for epoch in new:
            self._roots[epoch.commitment] = root
            self._trace(f"rootEpochs/{epoch.epoch}", way)
        return [epoch for epoch in new if epoch.grade is not Grade.PQC]

    def _trace(self, name: str, way: str) -> None:
        self._cluster.runtime.trace("eavesdropper", f"opens {name}", f"with {way}")

    def _breach(self, deed: str) -> None:
        self._cluster.runtime.breach("qkd-between-sites", f"an eavesdropper {deed}")

    def _record(self, sender: str, receiver: str, data: bytes) -> None:
        sites = self._cluster.plan.topology
        if not sites.share_site(sender, receiver) or sender in sites.witnesses or receiver in sites.witnesses:
            self._traffic.extend(data)

    def _note_epoch(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if outcome.root is not None:
            self._epochs[outcome.root.commitment] = outcome.root

    def _note_import(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if not isinstance(command, ImportVersion | ImportKey):
            return
        for new in (command.new,) if isinstance(command, ImportVersion) else command.versions:
            if outcome.changed and state.active_root().grade is Grade.QKD_PQC:
                self._imported_under_qkd.add(new.check_value)

    def _note_exposure(self, command: AnyCommand, outcome: Outcome, state: State) -> None:
        if isinstance(command, SetRecovery | RewrapSecret) and command.secret:
            self._wrapped_secrets.append((command.set_id, command.secret))
            self._cluster.runtime.reach("a recovery secret is stored")
        exposed = exposure.find_exposed_epoch(state)
        # A ledger cannot know what a lost history has exposed. It asks for a new recovery key in any case.
        if state.histories and exposure.has_used_secret(state):
            under = {secret.commitment for set_id, secret in self._wrapped_secrets if set_id in state.recovery}
            exposed = state.last_epoch if under & self._admitted else exposed
        self._admitted |= {root.commitment for root in state.roots.values() if root.epoch <= exposed}

    def _has_seen(self, data: bytes) -> bool:
        """Whether the recorded traffic contains either half of `data`.

        Half of it suffices, because the end of a snapshot chunk may cut it in two.
        """
        middle = len(data) // 2
        return data[:middle] in self._traffic or data[middle:] in self._traffic

    def _break(self, ciphertext: bytes) -> HybridPrivateKey:
        return cast(HybridPrivateKey, self._broken[ciphertext[:MLKEM_CIPHERTEXT_BYTES]])

    def _open(self, wrapped: Wrapped) -> RootSecret | None:
        private = self._break(wrapped.envelope.ciphertext.mlkem)
        for key in self._list_keys(wrapped.bound.qkd_key_id):
            with suppress(EnvelopeRejected):
                return unwrap_root(wrapped.envelope, wrapped.bound, private, key)
        return None

    def _list_keys(self, key_id: str) -> list[QkdSecret | None]:
        """Returns what the attacker can try as an envelope's QKD key.

        These are zeros, which stand for no key, and the keys that crossed no link.
        """
        if not key_id:
            return [None]
        deliveries = self._cluster.qkd.deliveries.values() if self._cluster.qkd is not None else ()
        known = [delivery.key for delivery in deliveries if not delivery.is_quantum]
        return [QkdSecret(key) for key in (bytes(SECRET_BYTES), *known)]

    def _identify(self, root: RootSecret) -> Iterator[RootRecord]:
        for epoch in self._epochs.values():
            if commitment(root, CLUSTER_ID, epoch.epoch) == epoch.commitment:
                yield epoch
