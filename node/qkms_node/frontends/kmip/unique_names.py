"""Keeps the names of objects unique in the cluster.

The ledger knows nothing of names, but it accepts only one mutation for each request id. The mutation that gives an
object a name takes its request id from that name and from the objects that had it before. Nodes that find a name
free at the same time therefore propose the same id: one succeeds, and the others read again and find its object.
"""

import asyncio
import uuid
from functools import partial
from itertools import count

from qkms.v1 import key_pb2 as pb
from qkms_node.errors import QkmsError
from qkms_node.frontends.kmip.labels import PREFIX, REPLACES, read_name, select_name
from qkms_node.rpc.local_calls import About, LocalCalls
from qkms_node.service.freshness import LINEARIZABLE, Freshness
from qkms_node.service.keys.listing import MAX_SCANNED, KeyFilter, scan
from qkms_node.service.ledger_store import LedgerStore

ENDED: frozenset[int] = frozenset({pb.DESTROYED, pb.DESTROY_SCHEDULED, pb.PRE_ACTIVATION})
"""States without a key to get. In PRE_ACTIVATION, a Register was broken off: its client has no identifier."""

_NAMESPACE = uuid.UUID("6f0c1f0e-5c0b-4b53-9a3e-0d7b8e1c42a7")


class UniqueNames:
    """Reads the ledger itself, because a name is also taken if the caller may not list its object."""

    def __init__(self, calls: LocalCalls, store: LedgerStore, freshness: Freshness) -> None:
        self._calls = calls
        self._store = store
        self._freshness = freshness

    async def claim(self, principal: str, uid: str, request: pb.CreateKeyRequest | pb.UpdateKeyRequest) -> None:
        """Sends the request that labels a new object. Raises QkmsError, KEY_EXISTS for a taken name."""
        if isinstance(request, pb.CreateKeyRequest):
            method, labels = "KeyService/CreateKey", request.labels
        else:
            method, labels = "KeyService/UpdateKey", request.key.labels
        name = read_name(labels)
        if not name:
            await self._calls.change(principal, method, request)
            return
        # An id is spent while the name is free if an operator has removed the labels of its object.
        spent = set()
        while True:
            holders = await self.require_free(principal, uid, name, labels.get(REPLACES, ""))
            ids = (str(uuid.uuid5(_NAMESPACE, f"{number}/{','.join(holders)}/{name}")) for number in count())
            request.request_id = next(each for each in ids if each not in spent)
            try:
                await self._calls.call(principal, method, request)
            except QkmsError as error:
                if error.code != "REQUEST_ID_REUSED":
                    raise
                spent.add(request.request_id)
            else:
                return

    async def require_free(self, principal: str, uid: str, name: str, replaces: str = "") -> list[str]:
        """Raises KEY_EXISTS unless `uid` may take the name. Returns the objects that have or had it."""
        holders = await self._find_holders(name)
        if any(holders.values()) and not holders.get(replaces):
            refusal = partial(self._refuse, principal, uid, name)
            await self._calls.run(principal, "KeyService/CreateKey", About(f"keys/{uid}"), refusal)
        return sorted(holders)

    async def _refuse(self, principal: str, uid: str, name: str) -> None:
        """Runs as an audited call, so that only callers who may create objects learn which names are taken."""
        self._calls.require(principal, "keys.create", uid)
        raise QkmsError("KEY_EXISTS", f"another object has the name {name!r}; locate it, or choose another name")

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
                        version = state.versions.get((key.key_id, 1))
                        holders[key.key_id] = version is not None and version.state not in ENDED
                        replaced.add(key.labels.get(REPLACES))
                if not (after := page.after):
                    break
                await asyncio.sleep(0)
        return {uid: exists for uid, exists in holders.items() if uid not in replaced}
