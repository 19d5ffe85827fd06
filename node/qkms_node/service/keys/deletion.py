"""Use cases that delete keys as Vault does, and recover them within the grace period (`ledger.keys.discarding`).

A deleted key is authorized under the name that it had.
"""

from qkms_node.access.guard import Guard
from qkms_node.ledger.commands import DiscardKey, PurgeKey, RecoverKey, Request
from qkms_node.service.ledger.proposer import Proposer


class Deletion:
    """Deletes, recovers and erases keys. Methods raise QkmsError."""

    def __init__(self, guard: Guard, proposer: Proposer, grace_ms: int) -> None:
        self._guard = guard
        self._proposer = proposer
        self._grace_ms = grace_ms

    def authorize(self, principal: str, key_id: str) -> None:
        """Deleting a key destroys its versions, so it needs both permissions."""
        self._guard.require(principal, "keys.delete", key_id)
        self._guard.require(principal, "keys.destroy", key_id)

    async def discard(self, request: Request, key_id: str, *, with_mount: bool = False) -> None:
        """Deletes a key; it is erased after the grace period."""
        self.authorize(request.principal, key_id)
        await self._proposer.execute(DiscardKey(request, key_id, self._grace_ms, with_mount))

    async def recover(self, request: Request, key_id: str, delete_ms: int) -> None:
        """Gives a deleted key its name back."""
        self._guard.require(request.principal, "keys.restore", key_id)
        await self._proposer.execute(RecoverKey(request, key_id, delete_ms))

    async def purge(self, request: Request, key_id: str, delete_ms: int) -> None:
        """Erases a deleted key now."""
        self.authorize(request.principal, key_id)
        await self._proposer.execute(PurgeKey(request, key_id, delete_ms))
