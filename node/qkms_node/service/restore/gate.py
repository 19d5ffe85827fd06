"""Keeps services waiting while a new cluster awaits its restore.

An empty cluster would refuse them for good, which ends watches, leases and token renewals, or it would let them
create keys and sessions, which a restore refuses to replace.
"""

from qkms_node.config.node import Config
from qkms_node.errors import QkmsError
from qkms_node.service.ledger.store import LedgerStore

RETRY_AFTER_S = 0.5
AWAITING = "the cluster serves no keys until a backup is restored (qkms backup restore; see cluster.await_restore)"


class RestoreGate:
    """Closed from the start if `cluster.await_restore` is set, until the ledger has had keys or a restore."""

    def __init__(self, config: Config, store: LedgerStore) -> None:
        self._store = store
        self._is_closed = config.cluster.await_restore

    @property
    def is_closed(self) -> bool:
        """Whether the restore is still awaited."""
        if self._is_closed:
            with self._store.view() as state:
                is_restored = any(record.finished for record in state.restores.values())
                self._is_closed = not (is_restored or state.keys or state.tombstones)
        return self._is_closed

    def require_open(self) -> None:
        """Raises QkmsError with a code that clients of every release retry."""
        if self.is_closed:
            raise QkmsError("ROOT_NOT_READY", AWAITING, RETRY_AFTER_S)

    def list_warnings(self) -> list[str]:
        """For the node's status."""
        return [AWAITING] if self.is_closed else []
