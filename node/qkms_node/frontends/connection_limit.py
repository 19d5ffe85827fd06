"""Decides which connections stay open when there are too many. Pure."""

from collections import Counter, defaultdict

from qkms.access_patterns import EXTERNAL

MAX_UNAUTHENTICATED = 1_024
"""Bounds the memory that peers without credentials can hold, however many descriptors there are."""


class ConnectionLimit[C]:
    """Counts the connections of several listeners, up to `limit`.

    Unauthenticated connections make room for new ones. Authenticated ones stay, and one principal may have three
    quarters of the limit. With `keeps_authenticated` off, every connection makes room.

    Another CA can issue any number of names, so all principals of one external namespace count as one.
    """

    def __init__(self, limit: int, *, keeps_authenticated: bool = True) -> None:
        self._limit = limit
        self._keeps_authenticated = keeps_authenticated
        self.share = max(1, limit * 3 // 4)
        self._unauthenticated: defaultdict[str, dict[C, None]] = defaultdict(dict)  # by listener, oldest first
        self._principals: dict[C, str] = {}
        self._counts: Counter[str] = Counter()

    def add(self, listener: str, connection: C) -> C | None:
        """Counts a new connection. Returns the one to close and remove, if any; that may be the new one.

        It is the oldest of the listener with the most unauthenticated connections, so that a flood at one listener
        does not disturb the handshakes at the others.
        """
        waiting = sum(map(len, self._unauthenticated.values()))
        full = waiting >= MAX_UNAUTHENTICATED or waiting + len(self._principals) >= self._limit
        crowded = max(self._unauthenticated.values(), key=len, default={})
        surplus = next(iter(crowded), connection) if full else None
        self._unauthenticated[listener][connection] = None
        return surplus

    def authenticate(self, listener: str, connection: C, principal: str) -> bool:
        """Counts a connection for `principal` from now on. Returns False if that has its share already."""
        if not self._keeps_authenticated or connection not in self._unauthenticated[listener]:
            return True
        if principal.startswith(EXTERNAL):
            principal = principal.partition("/")[0]
        if self._counts[principal] >= self.share:
            return False
        del self._unauthenticated[listener][connection]
        self._principals[connection] = principal
        self._counts[principal] += 1
        return True

    def remove(self, listener: str, connection: C) -> None:
        """Forgets a closed connection."""
        self._unauthenticated[listener].pop(connection, None)
        principal = self._principals.pop(connection, None)
        if principal is not None:
            self._counts[principal] -= 1
            if not self._counts[principal]:
                del self._counts[principal]
