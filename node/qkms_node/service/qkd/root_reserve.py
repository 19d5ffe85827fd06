"""Gives the root the first claim on the keys of one link.

While keys are scarce, other draws wait if a root is due, or if the link is down and makes no new keys.
Encryptors wait whenever keys are scarce, or they would starve Raft too. A key that was drawn for a root and not
used is kept for the next attempt: a slow link needs long to replace it.
"""

import time
from collections.abc import Callable

from qkms_qkd.link import LinkStatus

RESERVED = 4
"""Keys are scarce from this number down. A root takes one key for each node at the far site."""
SCARCE_S = 300.0
"""Keys also count as scarce for this long after a draw found none, because some KMEs report no true count."""
YIELD_S = 10.0
"""Without a count, encryptors leave the link to Raft for this long after a draw found no key."""
KEPT_S = 120.0
"""How long an unused key is kept for the root. KMEs keep a key far longer for the peer to collect."""


class RootReserve[Key]:
    """Decides how many of a link's keys are left for purposes other than the root.

    `is_root_due` returns whether some node is waiting for a root, or the cluster for a new one.
    """

    def __init__(self, is_root_due: Callable[[], bool]) -> None:
        self._is_root_due = is_root_due
        self._scarce_until_s = self._kept_until_s = -1.0
        self._kept: Key | None = None
        self.promised = 0
        """The keys that encryptors are drawing now, which no status has subtracted yet."""

    def note_empty(self) -> None:
        """Records that a draw found no key."""
        self._scarce_until_s = time.monotonic() + SCARCE_S

    def is_claimed(self, status: LinkStatus) -> bool:
        """Whether the keys of a KME with this status are left for the root."""
        counted = (status.stored_key_count or 0) + status.prefetched
        is_scarce = counted <= RESERVED if counted else time.monotonic() < self._scarce_until_s
        return is_scarce and (status.up is False or self._is_root_due())

    def count_spare(self, status: LinkStatus) -> int | None:
        """Returns how many keys encryptors may take; None if only a draw can tell.

        Encryptors never get the last RESERVED keys. A link that is down makes no new keys, so only the keys that
        its KME is known to have count.
        """
        has_count = status.stored_key_count is not None and not status.may_have_more
        if has_count or status.failure is not None or status.up is False:
            return max(0, (status.stored_key_count or 0) + status.prefetched - RESERVED - self.promised)
        ran_dry = time.monotonic() < self._scarce_until_s - SCARCE_S + YIELD_S
        return 0 if ran_dry or self.is_claimed(status) else None

    def keep(self, key: Key | None) -> None:
        """Keeps an unused key, in place of the one before."""
        self._kept = key
        self._kept_until_s = time.monotonic() + KEPT_S

    def get_kept(self) -> Key | None:
        """The kept key, unless it has waited too long."""
        if time.monotonic() > self._kept_until_s:
            self._kept = None
        return self._kept
