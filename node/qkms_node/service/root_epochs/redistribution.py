"""Sends the root of an epoch in use to nodes that lack it.

A node lacks the root if it joined late, lost its store, or restarted in seal mode `peers`. The leader
redistributes the root. If the leader itself lacks it, the first connected node that the ledger lists as a holder
does, so that a restarted leader gets it too. Two nodes doing so at once is harmless: the second root envelope is
ignored. Each attempt costs a QKD key and a log entry, so retries for a peer whose KME delivers wrong keys back
off.

A QKD key that passed relays, or whose link has a high QBER, worsens the provenance of the epoch. If keys under the
epoch would no longer accept that, the root is not sent: the node goes without it until there is a better link or
the epoch has ended. This is checked before the envelope is made, because an envelope that the ledger refuses is in
its log all the same. A key created during the check is missed; the epoch then records the relays and the QBER, and
watchers are notified.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache

import structlog

from qkms.crypto.kem import HybridPublicKey, KemRejected, validate_public_key
from qkms_node.keys.grade import Grade
from qkms_node.keys.root_envelope import Binding, wrap_root
from qkms_node.keys.secret import RootSecret
from qkms_node.ledger.commands import ReplaceEnvelope
from qkms_node.ledger.roots.provenance import Provenance, provenance_of_root, would_worsen
from qkms_node.ledger.roots.records import QBER_UNREPORTED, EnvelopeRecord, EpochState, NodeRecord, RootRecord
from qkms_node.ledger.state import State
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.link_policy import AdmittedKey
from qkms_node.service.qkd.links import Links
from qkms_node.service.root_store.roots import RootStore
from qkms_qkd.errors import LinkError

log = structlog.get_logger(__name__)

# Retries back off from `root.retry_ms`, doubling at most this often.
MAX_DOUBLINGS = 4


@dataclass(frozen=True)
class _Attempts:
    """Attempts to send a root envelope: their number, when the next is due, and why the last one failed."""

    times: int
    due_s: float
    trouble: str = ""


class Redistribution:
    """Makes root envelopes. `waiting` says which node lacks a root and why. `now_s`: a monotonic clock."""

    def __init__(
        self,
        cluster_id: str,
        node_id: str,
        store: LedgerStore,
        roots: RootStore,
        links: Links,
        proposer: Proposer,
        retry_s: float,
        now_s: Callable[[], float],
    ) -> None:
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._store = store
        self._roots = roots
        self._links = links
        self._proposer = proposer
        self._retry_s = retry_s
        self._now_s = now_s
        self._tried: dict[tuple[int, str], _Attempts] = {}
        self.waiting = ""

    def make_envelope(
        self, root: RootSecret, epoch: int, node: NodeRecord, psk: AdmittedKey | None
    ) -> EnvelopeRecord:
        """Wraps the root for `node`, under a QKD key if there is one."""
        bound = Binding(self._cluster_id, epoch, self._node_id, node.node_id, psk.key_id if psk else "")
        public = HybridPublicKey(node.mlkem_public, node.x25519_public)
        envelope = wrap_root(root, bound, public, psk.secret if psk else None)
        return EnvelopeRecord(
            node_id=node.node_id,
            leader_id=self._node_id,
            qkd_key_id=bound.qkd_key_id,
            mlkem_ciphertext=envelope.ciphertext.mlkem,
            x25519_public=envelope.ciphertext.x25519,
            sealed=envelope.sealed,
            relays=tuple(sorted(set(psk.relays))) if psk else (),
            qber=_qber(psk) if psk else 0.0,
        )

    async def redistribute(self, leader_id: str, connected: frozenset[str], peers: dict[str, NodeRecord]) -> None:
        """Sends the root of every epoch in use to the peers that lack it, if that is this node's task."""
        self.waiting = ""
        with self._store.view() as state:
            epochs = [root for root in _in_use(state) if self.is_responsible(root, leader_id, connected)]
        shared = {root.epoch: root for root in epochs}
        # Keep the attempts for peers that have not confirmed yet.
        self._tried = {
            (epoch, peer): tried
            for (epoch, peer), tried in self._tried.items()
            if epoch in shared and peer not in shared[epoch].confirmed
        }
        for root in epochs:
            for peer, node in peers.items():
                if peer in root.rejected or (peer not in root.shares and peer not in root.confirmed):
                    await self._send(root, peer, node)

    def is_key_used(self, key_id: str) -> bool:
        """Whether a QKD key was ever used for a root epoch or a root envelope."""
        with self._store.view() as state:
            return key_id in state.qkd_key_epochs

    def is_responsible(self, root: RootRecord, leader_id: str, connected: frozenset[str]) -> bool:
        """Whether this node is the one that redistributes the root of an epoch."""
        if not self._roots.holds(root):
            return False
        if leader_id == self._node_id or leader_id in root.confirmed:
            return leader_id == self._node_id
        present = [node for node in root.confirmed if node == self._node_id or node in connected]
        return bool(present) and present[0] == self._node_id

    async def _send(self, root: RootRecord, peer: str, node: NodeRecord) -> None:
        tried = self._tried.get((root.epoch, peer), _Attempts(0, 0))
        if self._now_s() < tried.due_s:
            self.waiting = f"{peer} needs root epoch {root.epoch}: {tried.trouble or root.rejected.get(peer, '')}"
            return
        psk = None
        if root.grade is not Grade.PQC:
            # The root of a QKD epoch leaves this node only under another QKD key. Otherwise
            # one lost store would expose it to a later break of ML-KEM.
            if not self._links.usable(peer):
                self.waiting = f"{peer} needs root epoch {root.epoch}: {self._links.problem(peer)}"
                return
            try:
                psk = await self._links.draw(peer, self.is_key_used)
            except LinkError as error:
                self._record_attempt(root, peer, str(error))
                self.waiting = f"{peer} needs root epoch {root.epoch}: {error}"
                return
            if await self._would_worsen(root.epoch, Provenance(bool(psk.relays), _qber(psk))):
                trouble = _describe_worse_provenance(psk, peer)
                self._record_attempt(root, peer, trouble)
                self.waiting = f"{peer} needs root epoch {root.epoch}: {trouble}"
                return
        self._record_attempt(root, peer)
        envelope = self.make_envelope(self._roots.root(root), root.epoch, node, psk)
        outcome = await self._proposer.execute(ReplaceEnvelope(root.epoch, envelope))
        log.info("root.shared_anew", epoch=root.epoch, peer=peer, note=outcome.note)

    async def _would_worsen(self, epoch: int, added: Provenance) -> bool:
        with self._store.view() as state:
            now = provenance_of_root(state.roots[epoch])
            then = now.with_more(added)
            if then == now:
                return False
            keys, versions = state.keys.capture(), state.versions.capture()
            importing = frozenset(key_id for key_id, w in state.wrappings.items() if w.epoch == epoch)
        # In a thread: scanning a large ledger must not block calls.
        return await asyncio.to_thread(would_worsen, epoch, now, then, keys, versions, importing)

    def _record_attempt(self, root: RootRecord, peer: str, trouble: str = "") -> None:
        """Records an attempt and schedules the next."""
        times = self._tried[root.epoch, peer].times if (root.epoch, peer) in self._tried else 0
        backoff_s = self._retry_s * 2 ** min(times, MAX_DOUBLINGS)
        self._tried[root.epoch, peer] = _Attempts(times + 1, self._now_s() + backoff_s, trouble)


def has_valid_keys(node: NodeRecord) -> bool:
    """Whether the node's public keys are valid; a member may have registered anything."""
    return _is_valid_key(node.mlkem_public, node.x25519_public)


@lru_cache(maxsize=256)
def _is_valid_key(mlkem: bytes, x25519: bytes) -> bool:
    try:
        validate_public_key(HybridPublicKey(mlkem, x25519))
    except KemRejected:
        return False
    return True


def _qber(psk: AdmittedKey) -> float:
    return QBER_UNREPORTED if psk.qber is None else psk.qber


def _describe_worse_provenance(psk: AdmittedKey, peer: str) -> str:
    qber = "an unknown QBER" if psk.qber is None else f"a QBER of {psk.qber:.2%}"
    passed = f"passed relays {', '.join(psk.relays)} and " if psk.relays else ""
    why = "which keys under the epoch refuse"
    return f"QKD key {psk.key_id} {passed}came over a link with {qber}, {why}; link {peer} directly, undisturbed"


def _in_use(state: State) -> list[RootRecord]:
    return [root for root in state.roots.values() if root.state in (EpochState.ACTIVE, EpochState.RETIRED)]
