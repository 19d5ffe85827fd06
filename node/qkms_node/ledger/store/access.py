"""The tables of policies, roles and grants, indexed so that no change or decision goes through all of them.

The indexes follow from the records, so they are neither replicated nor part of a snapshot.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any

from qkms_node.ledger.access.patterns import matches
from qkms_node.ledger.access.records import GrantRecord, RoleRecord
from qkms_node.ledger.store.counted import CountedTable, NameTable

RECENT = 1_024
MAX_FORMER_GRANTEES = 4_096
MAX_EXPIRED_OF_ONE = 8


class Groups[K, M](dict[K, set[M]]):
    """Sets of members by key. A key without members is absent."""

    def add(self, key: K, member: M) -> None:
        """Adds a member, unless it is there."""
        self.setdefault(key, set()).add(member)

    def remove(self, key: K, member: M) -> None:
        """Removes a member that is there."""
        self[key].remove(member)
        if not self[key]:
            del self[key]


class PatternOwners:
    """An index that finds the patterns which match a value, and returns their owners, such as the ids of roles.

    A pattern is indexed by its prefix before the first `*` and its suffix after the last. Only patterns whose
    prefix and suffix both fit the value are then tried, one by one.
    """

    def __init__(self) -> None:
        self._by_ends: Groups[tuple[str, str], tuple[str, str]] = Groups()
        self._lengths: Counter[tuple[int, int]] = Counter()

    def add(self, owner: str, patterns: Iterable[str]) -> None:
        """Adds the patterns of a new owner."""
        for pattern in set(patterns):
            start, end = _find_ends(pattern)
            self._by_ends.add((start, end), (pattern, owner))
            self._lengths[len(start), len(end)] += 1

    def remove(self, owner: str, patterns: Iterable[str]) -> None:
        """Takes back an `add` with the same arguments."""
        for pattern in set(patterns):
            start, end = _find_ends(pattern)
            self._by_ends.remove((start, end), (pattern, owner))
            lengths = len(start), len(end)
            self._lengths[lengths] -= 1
            if not self._lengths[lengths]:
                del self._lengths[lengths]

    def find(self, value: str) -> set[str]:
        """The owners with a pattern that matches `value`."""
        size = len(value)
        ends = ((value[:start], value[size - end :]) for start, end in self._lengths if start + end <= size)
        return {owner for key in ends for pattern, owner in self._by_ends.get(key, ()) if matches(pattern, value)}


def _find_ends(pattern: str) -> tuple[str, str]:
    start, _, rest = pattern.partition("*")
    return start, rest.rpartition("*")[2]


class FollowedTable[V](NameTable[V]):
    """A table that tells a reader which records have changed since its last visit."""

    __slots__ = ("_recent",)

    def __init__(self, **groupings: Callable[[str, V], Any]) -> None:
        super().__init__(**groupings)
        self._recent: deque[str] = deque(maxlen=RECENT)

    def list_changed(self, since: int) -> list[str] | None:
        """Returns the names that were set or deleted since the counter `changes` had the value `since`.

        Returns None if there were more than RECENT changes, because the table remembers no more.
        """
        count = self.changes - since
        return list(islice(reversed(self._recent), count)) if count <= len(self._recent) else None

    def __setitem__(self, key: str, value: V) -> None:
        super().__setitem__(key, value)
        self._recent.append(key)

    def __delitem__(self, key: str) -> None:
        self._recent.append(key)  # first: `changes` also counts a name that is missing
        super().__delitem__(key)


class RoleTable(FollowedTable[RoleRecord]):
    """Indexes the ids of roles by their patterns of principals, and by their policies."""

    __slots__ = ("by_policy", "by_principal")

    def __init__(self) -> None:
        super().__init__()
        self.by_principal = PatternOwners()
        self.by_policy: Groups[str, str] = Groups()

    def _count_in(self, key: str, value: RoleRecord) -> None:
        self.by_principal.add(key, value.principals)
        for policy_id in value.policies:
            self.by_policy.add(policy_id, key)

    def _forget(self, key: str) -> None:
        if (old := self.get(key)) is not None:
            self.by_principal.remove(key, old.principals)
            for policy_id in set(old.policies):
                self.by_policy.remove(policy_id, key)


class GrantTable(CountedTable[str, GrantRecord]):
    """Counts grants by grantor, and indexes their ids by grantee.

    `expired` has the last expired grants of each grantee, the newest last. They only explain refusals, so a node
    that starts from a snapshot does without the earlier ones.
    """

    __slots__ = ("by_grantee", "expired")

    def __init__(self) -> None:
        super().__init__(grantor=lambda _, grant: grant.grantor)
        self.by_grantee: Groups[str, str] = Groups()
        self.expired: dict[str, tuple[GrantRecord, ...]] = {}

    def expire(self, grant: GrantRecord) -> None:
        """Deletes a grant, and remembers it in `expired`."""
        del self[grant.grant_id]
        self.expired[grant.grantee] = (*self.expired.pop(grant.grantee, ()), grant)[-MAX_EXPIRED_OF_ONE:]
        if len(self.expired) > MAX_FORMER_GRANTEES:
            del self.expired[next(iter(self.expired))]

    def _count_in(self, key: str, value: GrantRecord) -> None:
        super()._count_in(key, value)
        self.by_grantee.add(value.grantee, key)

    def _forget(self, key: str) -> None:
        super()._forget(key)
        if (old := self.get(key)) is not None:
            self.by_grantee.remove(old.grantee, key)
