"""Deletes old aborted root epochs from the ledger; a failing KME can cause many."""

from qkms_node.ledger.commands import ForgetEpochs
from qkms_node.ledger.members.cluster_version import cluster_version, needed
from qkms_node.ledger.roots.records import EpochState
from qkms_node.service.ledger_store import LedgerStore
from qkms_node.service.proposer import Proposer

MANY = 1_000
KEPT = 100


class EpochPruner:
    """Prunes aborted epochs, while this node leads."""

    def __init__(self, store: LedgerStore, proposer: Proposer) -> None:
        self._store = store
        self._proposer = proposer
        self._looked_at = 0

    async def step(self) -> None:
        """Deletes all but the latest aborted epochs, if there are many and every member can."""
        with self._store.view() as state:
            if state.last_epoch < self._looked_at + MANY:
                return
            aborted = sorted(e for e, root in state.roots.items() if root.state is EpochState.ABORTED)
            last, version = state.last_epoch, cluster_version(state)
        if len(aborted) > MANY:
            command = ForgetEpochs(aborted[-KEPT])
            if version < needed(command):
                return
            await self._proposer.effect(command)
        self._looked_at = last
