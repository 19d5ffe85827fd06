"""Keeps the names of KMIP objects unique in the cluster.

The ledger knows nothing of names, but it accepts only one mutation for each request id. The mutation that gives an
object a name takes its request id from that name and from the objects that had it before. Nodes that find a name
free at the same time therefore propose the same id: one succeeds, and the others read again and find its object.
"""

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Mapping
from itertools import count

from qkms_node.access.guard import Guard
from qkms_node.errors import QkmsError
from qkms_node.kmip_labels import PREFIX, REPLACES, read_name, select_name
from qkms_node.ledger.keys.numbers import first_number
from qkms_node.ledger.keys.records import VersionState
from qkms_node.service.keys.listing import MAX_SCANNED, KeyFilter, scan
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.store import LedgerStore

# States without a key to get. In PRE_ACTIVATION, a Register was broken off: its client has no identifier.
_ENDED = frozenset({VersionState.DESTROYED, VersionState.DESTROY_SCHEDULED, VersionState.PRE_ACTIVATION})
_NAMESPACE = uuid.UUID("6f0c1f0e-5c0b-4b53-9a3e-0d7b8e1c42a7")


class ObjectNames:
    """Reads the ledger itself, because a name is also taken if the caller may not list its object."""

    def __init__(self, guard: Guard, store: LedgerStore, freshness: Freshness) -> None:
        self._guard = guard
        self._store = store
        self._freshness = freshness

    async def claim(
        self, principal: str, uid: str, labels: Mapping[str, str], mutate: Callable[[str], Awaitable[object]]
    ) -> None:
        """Runs the mutation that gives a new object these labels, passing it a request id.

        Raises QkmsError, KEY_EXISTS for a taken name.
        """
        name = read_name(labels)
        # An id is spent while the name is free if an operator has removed the labels of its object.
        spent = set()
        while True:
            holders = await self.require_free(principal, uid, name, labels.get(REPLACES, ""))
            ids = (str(uuid.uuid5(_NAMESPACE, f"{number}/{','.join(holders)}/{name}")) for number in count())
            request_id = next(each for each in ids if each not in spent) if name else str(uuid.uuid4())
            try:
                await mutate(request_id)
            except QkmsError as error:
                if error.code != "REQUEST_ID_REUSED":
                    raise
                spent.add(request_id)
            else:
                return

    async def require_free(self, principal: str, uid: str, name: str, replaces: str = "") -> list[str]:
        """Raises KEY_EXISTS unless `uid` may take the name. Returns the objects that have or had it.

        Only callers who may create objects learn which names are taken.
        """
        self._guard.still(principal, "keys.create", uid)
        holders = await self._find_holders(name) if name else {}
        if any(holders.values()) and not holders.get(replaces):
            raise QkmsError(
                "KEY_EXISTS", f"another object has the name {name!r}; locate it, or choose another name"
            )
        return sorted(holders)

    async def _find_holders(self, name: str) -> dict[str, bool]:
        """Maps each object with this name, destroyed and deleted ones included, to whether it still exists."""
        await self._freshness.ensure(LINEARIZABLE)
        holders, replaced = {}, set()
        # Keys are scanned twice: a ReKey during one scan can move the name to a key_id that it has passed.
        for deleted in (False, False, True):
            wanted, after = KeyFilter(select_name(name), prefix=PREFIX, deleted=deleted), ""
            while True:
                with self._store.view() as state:
                    page = scan(state, wanted, after, MAX_SCANNED)
                    for key in (key for key in page.keys if read_name(key.labels) == name):
                        version = state.versions.get((key.key_id, first_number(state, key.key_id)))
                        holders[key.key_id] = version is not None and version.state not in _ENDED
                        replaced.add(key.labels.get(REPLACES))
                if not (after := page.after):
                    break
                await asyncio.sleep(0)
        return {uid: exists for uid, exists in holders.items() if uid not in replaced}
