"""Use cases that delete keys as Vault does, and recover them within the grace period (`ledger.keys.discarding`).

A deleted key is authorized under the name that it had.
"""

from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.ledger.commands import DiscardKey, PurgeKey, RecoverKey, Request
from qkms_node.ledger.keys.discarding import find_discarded
from qkms_node.ledger.keys.protection import is_guarded
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer
from qkms_node.service.ledger.store import LedgerStore


def authorize_removal(guard: Guard, principal: str, key_id: str, *, guarded: bool) -> None:
    """Requires the permissions to remove a key. Raises QkmsError.

    Removing a key destroys its versions, so it needs `keys.destroy` as well as `keys.delete`. A `guarded` key also
    needs `keys.update`, the permission with which the caller could lift the guard.
    """
    guard.require(principal, "keys.delete", key_id)
    guard.require(principal, "keys.destroy", key_id)
    if guarded:
        authorize_past_guard(guard, principal, key_id, "removing it")


def authorize_past_guard(guard: Guard, principal: str, key_id: str, deed: str) -> None:
    """Requires `keys.update` on a guarded key, and says why. Raises QkmsError."""
    try:
        guard.require(principal, "keys.update", key_id)
    except QkmsError as error:
        if error.code != "PERMISSION_DENIED":
            raise
        message = f"keys/{key_id} has deletion_allowed=false, so {deed} needs keys.update: {error.message}"
        raise QkmsError(error.code, message, principal=principal, action="keys.update") from None


class Deletion:
    """Deletes, recovers and erases keys. Methods raise QkmsError."""

    def __init__(
        self, guard: Guard, store: LedgerStore, proposer: Proposer, freshness: Freshness, grace_ms: int
    ) -> None:
        self._guard = guard
        self._store = store
        self._proposer = proposer
        self._freshness = freshness
        self._grace_ms = grace_ms

    async def discard(self, request: Request, key_id: str, *, with_mount: bool = False) -> None:
        """Deletes a key; it is erased after the grace period. `with_mount`: even a guarded one."""
        authorize_removal(self._guard, request.principal, key_id, guarded=with_mount)
        await self._proposer.execute(DiscardKey(request, key_id, self._grace_ms, with_mount))

    async def recover(self, request: Request, key_id: str, delete_ms: int) -> None:
        """Gives a deleted key its name back."""
        self._guard.require(request.principal, "keys.restore", key_id)
        await self._proposer.execute(RecoverKey(request, key_id, delete_ms))

    async def purge(self, request: Request, key_id: str, delete_ms: int) -> None:
        """Erases a deleted key now."""
        authorize_removal(self._guard, request.principal, key_id, guarded=False)
        await self._freshness.ensure(LINEARIZABLE)
        with self._store.view() as state:
            kept = find_discarded(state, key_id, delete_ms)
        authorize_removal(self._guard, request.principal, key_id, guarded=is_guarded(kept))
        self._guard.still(request.principal, "keys.purge", key_id)
        await self._proposer.execute(PurgeKey(request, key_id, delete_ms))
