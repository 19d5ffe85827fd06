"""Finds out whether a node's log lacks calls. Only otherwise does an empty query mean "no such call"."""

import json
from collections.abc import Sequence
from datetime import datetime
from itertools import pairwise

from qkms_client.consistency import Consistency
from qkms_client.errors import HistoryCompacted
from qkms_client.flows.audit.queries import anchor_page, audit_filter, audit_page
from qkms_client.transport.calls.call import SharedState
from qkms_client.transport.flow import Flow
from qkms_client.types.access import AuditAnchor, AuditChain, AuditKey, AuditRecord

_PAGE = 1000


def query_all(
    shared: SharedState, node: str, chain: AuditChain, timeout: float | None, *, method: str
) -> Flow[list[AuditRecord]]:
    """Returns the records of a method, and all damaged ones."""
    wanted = audit_filter("", method, "", "", "", None, None)
    found: list[AuditRecord] = []
    token = ""
    while True:
        records, token, _ = yield from audit_page(shared, chain, wanted, node, token, _PAGE, timeout)
        found += records
        if not token:
            return found


def find_new_log(
    shared: SharedState,
    node: str,
    keys: Sequence[AuditKey],
    since: datetime | None,
    timeout: float | None,
    consistency: Consistency | None = None,
) -> Flow[datetime | None]:
    """Returns when a node began a new log of calls, if that was after `since`. `keys` are its audit keys.

    A new log has a new key, but so has each start in seal mode `peers`. So a log reaches back to an earlier key
    only if it has the last record that this key anchored. A key that anchored nothing proves nothing, and the key
    before it decides.
    """
    registered = sorted((key.register_time, key.key_id) for key in keys if key.register_time)
    anchors = None
    begun = None
    for (_, earlier), (replaced, _) in reversed(list(pairwise(registered))):
        if begun is None and since is not None and replaced <= since:
            break
        begun = begun or replaced
        if anchors is None:
            anchors = yield from _fetch_last_anchors(shared, keys[0].node_id, consistency, timeout)
        if earlier in anchors:
            if not (yield from _has_anchored_record(shared, node, anchors[earlier], timeout, if_archived=False)):
                break
            begun = None
    return begun


def lacks_anchored_calls(
    shared: SharedState,
    node: str,
    keys: Sequence[AuditKey],
    timeout: float | None,
    consistency: Consistency | None = None,
) -> Flow[bool]:
    """Whether a node's log no longer reaches the last anchor of its newest key, as after a disk was rolled back.

    A node shows that itself, by a failure or by a new key, but only once it is unsealed and has a quorum.
    """
    registered = [(key.register_time, key.key_id) for key in keys if key.register_time]
    if not registered:
        return False
    anchors = yield from _fetch_last_anchors(shared, keys[0].node_id, consistency, timeout)
    last = anchors.get(max(registered)[1])
    return last is not None and not (
        yield from _has_anchored_record(shared, node, last, timeout, if_archived=True)
    )


def _fetch_last_anchors(
    shared: SharedState, node_id: str, consistency: Consistency | None, timeout: float | None
) -> Flow[dict[str, AuditAnchor]]:
    """Returns the last anchor of each audit key of a node, unless it is that of an empty log."""
    last: dict[str, AuditAnchor] = {}
    token = ""
    while True:
        anchors, _, token = yield from anchor_page(shared, node_id, token, consistency, timeout)
        last |= {each.key_id: each for each in anchors if each.length}  # a key's anchors come by length
        if not token:
            return last


def _has_anchored_record(
    shared: SharedState, node: str, anchor: AuditAnchor, timeout: float | None, *, if_archived: bool
) -> Flow[bool]:
    try:
        record = yield from _read(shared, node, anchor.length, timeout)
    except HistoryCompacted:
        return if_archived
    return record is not None and record.line.endswith(anchor.head.hex().encode() + b'"}')


def count_unrecorded(resumption: AuditRecord) -> int:
    """Returns how many calls a node could not record before this intact record of `audit/resumed`."""
    lost: int = json.loads(resumption.line).get("lost", 0)
    return lost


def _read(shared: SharedState, node: str, number: int, timeout: float | None) -> Flow[AuditRecord | None]:
    anything = audit_filter("", "", "", "", "", None, None)
    records, _, _ = yield from audit_page(
        shared, AuditChain.CALLS, anything, node, str(number - 1 or ""), 1, timeout
    )
    return next((each for each in records if each.number == number), None)
