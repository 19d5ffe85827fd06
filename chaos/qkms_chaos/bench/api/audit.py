"""The part `audit` of `bench-api`: queries of a node's calls, next to reading its files with gzip and json."""

import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from qkms.batchable import MAX_BATCH_ITEMS
from qkms_chaos.bench.api.servers import Target
from qkms_chaos.bench.api.steps import OURS, Loads, repeat_step
from qkms_chaos.bench.api.work import DATA
from qkms_chaos.bench.measure.load import CallsRefused
from qkms_client import AuditChain, Client, QkmsError, batch
from qkms_node.audit.segments import open_segment, segments

AUDIT = "audit"
RECORDS = 100_000
"""The size of the small log. The large one has ten times as many records."""
_PEER = "gzip, json"
_WANTED = "the-wanted-request"


def audit_loads(operator: Client, service: Client, node: Target, folder: Path, seconds: float) -> Iterator[Loads]:
    """Fills the log in `folder` with real calls, and yields the loads of the small log, then of the large."""
    listed = RECORDS // 10
    _fill(operator, service, RECORDS // 2)
    start = datetime.now(UTC)
    service.encrypt("aes", DATA, correlation_id=_WANTED)
    time.sleep(0.01)  # the times of records are whole milliseconds
    end = datetime.now(UTC)

    def search(**period: Any) -> None:
        if len(operator.search_audit(AuditChain.CALLS, request_id=_WANTED, **period).records) != 1:
            raise CallsRefused("a search of the audit did not find the one request that it should")

    def read_files() -> Iterator[dict[str, Any]]:
        for path in segments(folder, "calls"):
            with open_segment(path) as file:
                yield from map(json.loads, file)

    ours = partial(repeat_step, servers=node.endpoint.pids, seconds=seconds)
    theirs = partial(repeat_step, servers=(), seconds=seconds)
    in_period = partial(ours, partial(search, start_time=start, end_time=end), 1)
    length = _fill(operator, service, RECORDS)
    yield {
        "find one request in the audit, per record": {
            OURS: partial(ours, search, length),
            _PEER: partial(
                theirs, lambda: [each for each in read_files() if each.get("request_id") == _WANTED], length
            ),
        },
        "list the audit, per record": {
            OURS: partial(
                ours, lambda: sum(1 for _ in islice(operator.query_audit(AuditChain.CALLS), listed)), listed
            ),
            _PEER: partial(theirs, lambda: sum(1 for _ in islice(read_files(), listed)), listed),
        },
        f"search a short period in {length:,} records": {OURS: in_period},
    }
    yield {f"search the same period in {_fill(operator, service, 10 * RECORDS):,} records": {OURS: in_period}}


def _fill(operator: Client, service: Client, records: int) -> int:
    """Sends batches until the log has at least this many records, and returns its length.

    Each item has its own id, because like items would otherwise share one record.
    """
    while (length := operator.audit_heads().calls.length) < records:
        ids = (f"request-{length + number}" for number in range(MAX_BATCH_ITEMS))
        for result in service.batch(batch.encrypt("aes", DATA, correlation_id=each) for each in ids):
            if isinstance(result, QkmsError):
                raise CallsRefused(f"an item of a batch failed: {result}")
    return length
