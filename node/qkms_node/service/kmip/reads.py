"""Reads KMIP objects, also for a while without a quorum, because a database needs its key to start.

KMIP has no field for consistency. So a read is linearizable while a quorum responds, and otherwise follows the
`max_staleness` of the objects that it returns. Only a quorum can say that there is no such object: its client
would create another one. Reads that prepare a change use `ManagedObjects`, which always needs a quorum.
"""

from collections.abc import Callable, Sequence

from qkms_node.access.guard import Guard
from qkms_node.service.access.authorization import admit
from qkms_node.service.kmip.objects import Candidates, ManagedObject, ManagedObjects, read_object
from qkms_node.service.ledger.freshness import LINEARIZABLE, STALE_OK, Freshness
from qkms_node.service.ledger.store import LedgerStore


class ObjectReads:
    """Methods raise QkmsError."""

    def __init__(self, guard: Guard, store: LedgerStore, freshness: Freshness, objects: ManagedObjects) -> None:
        self._guard = guard
        self._store = store
        self._freshness = freshness
        self._objects = objects

    async def read(self, principal: str, uid: str) -> ManagedObject:
        """Returns one object."""
        is_current = await self._freshness.catch_up()
        await admit(self._guard, self._freshness, STALE_OK, principal, "keys.get", uid)
        if not is_current:
            await self._require_fresh([uid])
            self._guard.still(principal, "keys.get", uid)
        with self._store.view() as state:
            return read_object(state, state.key(uid))

    async def locate(
        self, principal: str, candidates: Candidates, matches: Callable[[ManagedObject], bool], limit: int | None
    ) -> list[str]:
        """See ManagedObjects.locate."""
        is_current = await self._freshness.catch_up()
        await admit(self._guard, self._freshness, STALE_OK, principal, "keys.list")
        uids = await self._objects.locate(principal, candidates, matches, limit)
        if is_current or self._is_fresh(uids):
            return uids
        await self._require_fresh(uids)
        self._guard.still(principal, "keys.list")
        return await self._objects.locate(principal, candidates, matches, limit)

    def _find_bound_ms(self, uids: Sequence[str]) -> int | None:
        """The lowest bound of the objects; None if this node knows none of them."""
        with self._store.view() as state:
            return min((key.max_staleness_ms for uid in uids if (key := state.keys.get(uid))), default=None)

    def _is_fresh(self, uids: Sequence[str]) -> bool:
        return (bound_ms := self._find_bound_ms(uids)) is not None and self._freshness.within(bound_ms / 1000)

    async def _require_fresh(self, uids: Sequence[str]) -> None:
        if (bound_ms := self._find_bound_ms(uids)) is None:
            await self._freshness.ensure(LINEARIZABLE)
        else:
            await self._freshness.ensure_bounded(STALE_OK, bound_ms)
