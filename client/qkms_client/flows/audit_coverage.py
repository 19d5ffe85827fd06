"""Proves that the nodes' logs have every call since a time. Only then does an empty query mean "no such call"."""

import json
from datetime import datetime, timedelta

from qkms_client.errors import HistoryCompacted
from qkms_client.flows.audit import anchor_page, audit_filter, audit_heads, audit_page
from qkms_client.transport.call import Rules
from qkms_client.transport.flow import Flow
from qkms_client.types.access import AuditChain, AuditRecord

_PAGE = 1000
_CLOCK_TOLERANCE = timedelta(seconds=30)


def query_all(
    rules: Rules,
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
        records, token, _ = yield from audit_page(rules, chain, wanted, node, token, _PAGE, timeout)
        found += records
        if not token:
            return found


def find_gap(rules: Rules, nodes: tuple[str, ...], since: datetime, timeout: float | None) -> Flow[str]:
    """Returns why calls since then may be missing; empty if none are. `nodes`: all members that serve calls.

    Call it after the query that it vouches for: records can leave in between, but not return.
    """
    _, keys, _ = yield from anchor_page(rules, "", "", None, timeout)
    for node in nodes:
        begun = sorted(key.register_time for key in keys if key.node_id == node and key.register_time)
        if len(begun) > 1 and begun[-1] > since:  # each audit folder has its own key
            return f"{node} has begun a new log of calls"
        changes = yield from query_all(
            rules, node, AuditChain.MUTATIONS, timeout, method="remove_member", since=since
        )
        if removed := [each.resource for each in changes if not each.damage]:
            return f"{removed[0]} was removed, with its log of calls"
        try:
            if gap := (yield from _find_gap_at(rules, node, since, timeout)):
                return f"{node} {gap}"
        except HistoryCompacted:
            return f"{node} has archived or deleted calls of that period"
    return ""


def find_slow_clock(rules: Rules, nodes: tuple[str, ...], now: datetime, timeout: float | None) -> Flow[str]:
    """Describes a node whose clock is behind the caller's; empty if there is none.

    Either that node dates its calls too early, or the caller overestimates the time that has passed. Query each
    node after reading `now`: the node records that query, so its newest record shows its clock.
    """
    for node in nodes:
        heads = yield from audit_heads(rules, node, timeout)
        newest = yield from _read(rules, node, max(1, heads.calls.length), timeout)
        if newest is None or newest.time is None:
            return f"the log of {node} does not show its clock"
        if (lag := now - newest.time) > _CLOCK_TOLERANCE:
            return f"the clock of {node} is {lag.total_seconds():.0f} s behind that of this machine"
    return ""


def count_unrecorded(resumption: AuditRecord) -> int:
    """Returns how many calls a node could not record before this intact record of `audit/resumed`."""
    lost: int = json.loads(resumption.line).get("lost", 0)
    return lost


def _find_gap_at(rules: Rules, node: str, since: datetime, timeout: float | None) -> Flow[str]:
    """The chain must be unbroken from a record before `since`, or from its beginning, up to its head."""
    heads = yield from audit_heads(rules, node, timeout)
    if heads.failure:
        return f"has a failing audit log ({heads.failure})"
    length = heads.calls.length
    before = ((yield from _find_first(rules, node, since, timeout)) or length + 1) - 1
    if before:
        record = yield from _read(rules, node, before, timeout)
        if record is None or record.time is None or record.time >= since:
            return "has archived, deleted or lost calls of that period"
    found = yield from query_all(rules, node, AuditChain.CALLS, timeout, method="audit/resumed", after=before)
    for record in found:
        if record.damage:
            return f"has a damaged log of calls: {record.damage}"
        if lost := count_unrecorded(record):
            return f"could not record {lost} calls"
    if length and (yield from _read(rules, node, length, timeout)) is None:
        return "has lost the end of its log of calls"
    return ""


def _find_first(rules: Rules, node: str, since: datetime, timeout: float | None) -> Flow[int]:
    """Returns the number of a node's first intact record of a call from `since` on, or 0 if there is none."""
    wanted = audit_filter("", "", "", "", "", since, None)
    token = ""
    while True:
        records, token, _ = yield from audit_page(rules, AuditChain.CALLS, wanted, node, token, 100, timeout)
        if (first := next((each.number for each in records if not each.damage), 0)) or not token:
            return first


def _read(rules: Rules, node: str, number: int, timeout: float | None) -> Flow[AuditRecord | None]:
    anything = audit_filter("", "", "", "", "", None, None)
    records, _, _ = yield from audit_page(
        rules, AuditChain.CALLS, anything, node, str(number - 1 or ""), 1, timeout
    )
    return next((each for each in records if each.number == number), None)
