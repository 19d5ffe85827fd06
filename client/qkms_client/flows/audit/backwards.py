"""Reads an audit chain from its newest record to its oldest.

Nodes of every release read forwards, from the position that a page token names. So the chain is read in ranges
that move towards its start, and a time is found by bisection.
"""

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from qkms.v1 import audit_pb2 as pb
from qkms_client.flows.audit.queries import Undecided, audit_page
from qkms_client.transport.calls.call import SharedState
from qkms_client.transport.flow import Flow
from qkms_client.types.access import AuditChain, AuditRecord

MAX_PAGE, MAX_RANGE = 1_000, 20_000
"""Records that a node returns, and that it scans, for one page."""
CLOCK_STEP = timedelta(minutes=5)
"""How far a node's clock may have been set back without hiding records from a time filter."""


@dataclass
class BackwardScan:
    """The records of one node that are still to be read: after position `low`, up to and including `high`."""

    shared: SharedState
    chain: AuditChain
    wanted: pb.AuditFilter
    node: str | None
    page_size: int
    timeout: float | None
    high: int
    low: int = 0
    undecided: Undecided | None = None
    _oldest: int = 0
    _range: int = 0

    @property
    def is_done(self) -> bool:
        """Whether every record has been read."""
        return self.high <= self.low

    def narrow(self) -> Flow[None]:
        """Leaves out what was archived, and what lies outside the times of the filter."""
        oldest = yield from self._probe(0)
        self._oldest = self.high + 1 if oldest is None else position_of(oldest)
        self.low = self._oldest - 1
        if self.wanted.HasField("end_time"):
            _, self.high = yield from self._bisect(self.wanted.end_time.ToDatetime(UTC), CLOCK_STEP)
        if self.wanted.HasField("start_time"):
            self.low, _ = yield from self._bisect(self.wanted.start_time.ToDatetime(UTC), -CLOCK_STEP)

    def read(self) -> Flow[list[AuditRecord]]:
        """Returns the matches of the next range, newest first. Ranges grow while they have few matches."""
        size = min(self.page_size or 100, MAX_PAGE)
        self._range = max(self._range, size)
        found = yield from self._read_down_to(max(self.low, self.high - self._range))
        self._range = min(4 * self._range, MAX_RANGE) if len(found) < size else self._range // 2
        return found

    def read_all(self) -> Flow[list[AuditRecord]]:
        """Returns all remaining matches, newest first. It takes few calls if they are rare."""
        return (yield from self._read_down_to(self.low))

    def _read_down_to(self, begin: int) -> Flow[list[AuditRecord]]:
        after = begin
        found: list[AuditRecord] = []
        while after < self.high:
            records, token = yield from self._fetch(self.wanted, after, min(self.high - after, MAX_PAGE))
            found += (record for record in records if position_of(record) <= self.high)
            after = int(token or self.high)
        self.high = begin
        return found[::-1]

    def _bisect(self, time: datetime, margin: timedelta) -> Flow[tuple[int, int]]:
        """Returns two positions between which the records' times reach `time` plus `margin`.

        They are at most a page apart, unless the search has met a record that is missing or damaged.
        """
        low = self.low
        high = self.high
        while high - low > MAX_PAGE:
            middle = (low + high) // 2
            record = yield from self._probe(middle)
            if record is None or record.damage or record.time is None:
                break
            low, high = (middle, high) if record.time - time < margin else (low, middle)
        return low, high

    def _probe(self, after: int) -> Flow[AuditRecord | None]:
        records, _ = yield from self._fetch(pb.AuditFilter(), after, 1)
        return records[0] if records else None

    def _fetch(self, wanted: pb.AuditFilter, after: int, size: int) -> Flow[tuple[list[AuditRecord], str]]:
        token = str(after) if after and after >= self._oldest else ""
        records, token, _ = yield from audit_page(
            self.shared, self.chain, wanted, self.node, token, size, self.timeout, self.undecided
        )
        return records, token


def position_of(record: AuditRecord) -> int:
    """Returns a record's position in its chain.

    A damaged record may claim any number, so its position is read from the node's description of the damage.
    """
    named = re.match(r"record (\d+) ", record.damage)
    return int(named[1]) if named else record.number
