"""Decides whether a principal may give an object a name.

Before cluster version 9 the ledger knows nothing of names, but it accepts only one mutation for each request id.
The mutation that labels an object then takes its request id from the name and from the objects that had it before.
Nodes that find a name free at the same time propose the same id: one succeeds, and the others find its object.
"""

import uuid
from collections.abc import Awaitable, Callable, Iterable, Mapping
from itertools import count

from qkms_node.access.guard import Guard
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.keys.records import KeyRecord
from qkms_node.ledger.kmip.labels import REPLACES, read_name
from qkms_node.ledger.kmip.objects import SHARED_NAMES, exists, list_holders
from qkms_node.ledger.kmip.records import KmipRecord
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.store import LedgerStore

_NAMESPACE = uuid.UUID("6f0c1f0e-5c0b-4b53-9a3e-0d7b8e1c42a7")


class ObjectNames:
    """Methods raise QkmsError, KEY_EXISTS for a taken name."""

    def __init__(self, guard: Guard, store: LedgerStore, freshness: Freshness) -> None:
        self._guard = guard
        self._store = store
        self._freshness = freshness

    def require_free(self, principal: str, names: Iterable[str], replaces: str = "") -> int:
        """Raises QkmsError KEY_EXISTS if one of the names is taken. Returns the revision at which it has checked
        them.

        A name counts as free if it belongs to the object `replaces`, which gives it up.
        """
        with self._store.view() as state:
            revision = state.revision
            holders = {
                name: [key for key in list_holders(state, name) if exists(state, key)]
                for name in sorted({*names} - SHARED_NAMES)
            }
        for name, keys in holders.items():
            if all(key.key_id != replaces for key in keys) and any(self._reaches(principal, key) for key in keys):
                raise QkmsError(
                    "KEY_EXISTS", f"another object has the name {name!r}; locate it, or choose another name"
                )
        return revision

    async def check_pair(
        self, principal: str, private_uid: str, private: KmipRecord, public_uid: str, public: KmipRecord
    ) -> None:
        """Refuses a private key whose public key, which is imported next, would be refused."""
        for action, uid in (
            ("keys.create", private_uid),
            ("keys.get", private_uid),
            ("keys.create", public_uid),
            ("keys.import", public_uid),
        ):
            self._guard.still(principal, action, uid)
        names = {name.value for name in public.names} - SHARED_NAMES
        if any(name.value in names for name in private.names):
            raise InvalidField("Name", "must differ between the keys of a pair")
        await self._freshness.ensure(LINEARIZABLE)
        self.require_free(principal, names)

    async def check_labels(self, principal: str, uid: str, labels: Mapping[str, str]) -> list[str]:
        """Like `require_free`, for a new object in labels. Returns the objects that have or had its name."""
        self._guard.still(principal, "keys.create", uid)
        if not (name := read_name(labels)):
            return []
        await self._freshness.ensure(LINEARIZABLE)
        with self._store.view() as state:
            holders = sorted(key.key_id for key in list_holders(state, name))
        self.require_free(principal, [name], labels.get(REPLACES, ""))
        return holders

    async def claim_by_labels(
        self, principal: str, uid: str, labels: Mapping[str, str], mutate: Callable[[str], Awaitable[object]]
    ) -> None:
        """Runs the mutation that gives a new object these labels, passing it a request id."""
        name = read_name(labels)
        # An id is spent while the name is free if an operator has deleted its object, or removed its labels.
        spent = set()
        while True:
            holders = await self.check_labels(principal, uid, labels)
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

    def _reaches(self, principal: str, key: KeyRecord) -> bool:
        """Whether this key's name counts as taken for the principal.

        The object of another owner or tenant does not block a name, because the refusal would reveal that it
        exists.
        """
        actions = ("keys.list", "keys.create")
        return key.creator == principal or any(self._guard.allows(principal, each, key.key_id) for each in actions)
