"""Chooses the uses of certificates that the inventory records, so that they cost few log entries.

A certificate that is in constant use is recorded once a day, in one entry with all others of the same five
minutes. So 10,000 services add about 288 small entries a day for each node. The first use after a pause does not
wait, because a restart would lose it, and it may be the last for months.
"""

import time
from functools import cache, partial

from qkms.pki.renewal import NOTICE
from qkms_node.access.certificate_uses import DAY_MS, is_short_lived
from qkms_node.ledger.certificates.records import CertificateRecord, Source
from qkms_node.ledger.state import State

GATHER_S = 300
PAUSE_MS = 2 * DAY_MS
CHECKED_AT_ONCE = 500
"""Each `select` checks this many of the gathered calls, because the node serves nothing meanwhile."""


class Uses:
    """The calls at this node. `due` has those to report, as the time of the last call by fingerprint."""

    def __init__(self) -> None:
        self.due: dict[str, int] = {}
        self._new: dict[str, float] = {}
        self._gathered: dict[str, int] = {}
        self._unchecked: list[tuple[str, int]] = []
        self._checked: dict[str, int] = {}
        self._since_s = time.time()

    def note(self, fingerprint: str) -> None:
        """Notes a call with this certificate."""
        self._new[fingerprint] = time.time()

    def forget(self) -> None:
        """Drops the calls since the last `select`, for a node that cannot report them."""
        self._new.clear()

    def select(self, state: State) -> None:
        """Adds to `due` the calls that should be reported now."""
        table = state.certificates
        for fingerprint, used_s in self._new.items():
            used_ms = int(used_s * 1000)
            # Each is looked at once, or a node whose clock is days ahead would report it again and again.
            record = None if fingerprint in self._gathered else table.get(fingerprint)
            if record is not None and used_ms - (record.used_ms or 0) >= PAUSE_MS:
                self.due[fingerprint] = used_ms
            self._gathered[fingerprint] = used_ms
        self._new.clear()
        if not self._unchecked and abs(time.time() - self._since_s) >= GATHER_S:
            self._unchecked = list(self._gathered.items())
            self._gathered.clear()
            self._since_s = time.time()
        self._checked |= _select_news(state, self._unchecked[:CHECKED_AT_ONCE])
        del self._unchecked[:CHECKED_AT_ONCE]
        if not self._unchecked:
            self.due = self._checked | self.due
            self._checked = {}


def _select_news(state: State, calls: list[tuple[str, int]]) -> dict[str, int]:
    """Returns the calls that are a day later than the recorded use, or that could change a warning."""
    find_last = cache(partial(_find_last_recorded, state))
    news = {}
    for fingerprint, used_ms in calls:
        record = state.certificates.get(fingerprint)
        if record is None or (gain_ms := used_ms - (record.used_ms or 0)) <= 0:
            continue
        if gain_ms >= DAY_MS or _compete(state, record, find_last(record.id.principal)):
            news[fingerprint] = used_ms
    return news


def _find_last_recorded(state: State, principal: str) -> CertificateRecord:
    table = state.certificates
    return max((table[each] for _, each in table.by_principal[principal]), key=lambda each: each.used_ms or 0)


def _compete(state: State, one: CertificateRecord, other: CertificateRecord) -> bool:
    """Whether a warning depends on which of two certificates was used last, even within one day.

    That is so while one that ends soon is replaced with the CA. Replicas that renew themselves do not compete.
    """
    if one.id == other.id or one.source is other.source is Source.RENEWED:
        return False
    first = min(one, other, key=lambda each: each.expire_ms)
    end_s = first.expire_ms / 1000
    return end_s < time.time() + NOTICE.total_seconds() and not is_short_lived(state, first.id, end_s)
