"""Proves that the nodes' logs have every call since a time. Only then does an empty query mean "no such call"."""

import json
from collections.abc import Sequence
from datetime import datetime, timedelta
from itertools import pairwise

from qkms.plurals import count_of
from qkms_client.consistency import Consistency
from qkms_client.errors import HistoryCompacted
from qkms_client.flows.audit.missing import describe_gap, find_missing
from qkms_client.flows.audit.queries import anchor_page, audit_filter, audit_heads, audit_page
from qkms_client.transport.calls.call import SharedState
from qkms_client.transport.flow import Flow
from qkms_client.types.access import AuditAnchor, AuditChain, AuditKey, AuditRecord

_PAGE = 1000
_CLOCK_TOLERANCE = timedelta(seconds=30)


def query_all(
    shared: SharedState,
    node: str,
    chain: AuditChain,
    timeout: float | None,
    *,
    method: str = "",
    resource: str = "",
    code: str = "",
    since: datetime | None = None,
    after: int = 0,
) -> Flow[list[AuditRecord]]:
    """Returns the records that match, and all damaged ones."""
    wanted = audit_filter("", method, resource, code, "", since, None)
    found: list[AuditRecord] = []
    token = str(after or "")
    while True:
        records, token, _ = yield from audit_page(shared, chain, wanted, node, token, _PAGE, timeout)
        found += records
        if not token:
            return found


def find_gap(shared: SharedState, nodes: tuple[str, ...], since: datetime, timeout: float | None) -> Flow[str]:
    """Returns why calls since then may be missing; empty if none are. `nodes`: all members that serve calls.

    Call it after the query that it vouches for: records can leave in between, but not return.
    """
    _, keys, _ = yield from anchor_page(shared, "", "", None, timeout)
    for node in nodes:
        changes = yield from query_all(
            shared, node, AuditChain.MUTATIONS, timeout, method="remove_member", since=since
        )
        if removed := [each.resource for each in changes if not each.damage]:
            return f"{removed[0]} was removed, with its log of calls"
        try:
            if gap := (yield from _find_gap_at(shared, node, since, timeout)):
                return f"{node} {gap}"
        except HistoryCompacted:
            return f"{node} has archived or deleted calls of that period"
        own = [key for key in keys if key.node_id == node]
        if (yield from find_new_log(shared, node, own, since, timeout)):
            return f"{node} has begun a new log of calls"
        if (yield from lacks_anchored_calls(shared, node, own, timeout)):
            return f"{node} lacks calls that it has anchored"
    for missing in (yield from find_missing(shared, nodes, since, None, timeout)):
        if missing.first > 1:  # a late beginning precedes the mutation from which the caller has taken `since`
            return f"no node has {describe_gap(missing)}, which may have removed a member with its log of calls"
    return ""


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


def find_slow_clock(
    shared: SharedState, nodes: tuple[str, ...], now: datetime, timeout: float | None
) -> Flow[str]:
    """Describes a node whose clock is behind the caller's; empty if there is none.

    Either that node dates its calls too early, or the caller overestimates the time that has passed. Query each
    node after reading `now`: the node records that query, so its newest record shows its clock.
    """
    for node in nodes:
        heads = yield from audit_heads(shared, node, timeout)
        newest = yield from _read(shared, node, max(1, heads.calls.length), timeout)
        if newest is None or newest.time is None:
            return f"the log of {node} does not show its clock"
        if (lag := now - newest.time) > _CLOCK_TOLERANCE:
            return f"the clock of {node} is {lag.total_seconds():.0f} s behind that of this machine"
    return ""


def count_unrecorded(resumption: AuditRecord) -> int:
    """Returns how many calls a node could not record before this intact record of `audit/resumed`."""
    lost: int = json.loads(resumption.line).get("lost", 0)
    return lost


def _find_gap_at(shared: SharedState, node: str, since: datetime, timeout: float | None) -> Flow[str]:
    """The chain must be unbroken from a record before `since`, or from its beginning, up to its head."""
    heads = yield from audit_heads(shared, node, timeout)
    if heads.failure:
        return f"has a failing audit log ({heads.failure})"
    length = heads.calls.length
    before = ((yield from _find_first(shared, node, since, timeout)) or length + 1) - 1
    if before:
        record = yield from _read(shared, node, before, timeout)
        if record is None or record.time is None or record.time >= since:
            return "has archived, deleted or lost calls of that period"
    found = yield from query_all(shared, node, AuditChain.CALLS, timeout, method="audit/resumed", after=before)
    for record in found:
        if record.damage:
            return f"has a damaged log of calls: {record.damage}"
        if lost := count_unrecorded(record):
            return f"could not record {count_of(lost, 'call')}"
    if length and (yield from _read(shared, node, length, timeout)) is None:
        return "has lost the end of its log of calls"
    return ""


def _find_first(shared: SharedState, node: str, since: datetime, timeout: float | None) -> Flow[int]:
    """Returns the number of a node's first intact record of a call from `since` on, or 0 if there is none."""
    wanted = audit_filter("", "", "", "", "", since, None)
    token = ""
    while True:
        records, token, _ = yield from audit_page(shared, AuditChain.CALLS, wanted, node, token, 100, timeout)
        if (first := next((each.number for each in records if not each.damage), 0)) or not token:
            return first


def _read(shared: SharedState, node: str, number: int, timeout: float | None) -> Flow[AuditRecord | None]:
    anything = audit_filter("", "", "", "", "", None, None)
    records, _, _ = yield from audit_page(
        shared, AuditChain.CALLS, anything, node, str(number - 1 or ""), 1, timeout
    )
    return next((each for each in records if each.number == number), None)
