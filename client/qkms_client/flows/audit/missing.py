"""Finds the mutations that none of several nodes has. A gap at a single node loses nothing."""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from qkms.v1 import audit_pb2 as pb
from qkms_client.codec import decode_access as decode
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types.access import AuditGap


def find_missing(
    shared: SharedState, nodes: Iterable[str], start: datetime | None, end: datetime | None, timeout: float | None
) -> Flow[list[AuditGap]]:
    """Returns the gaps that all these nodes have, and that may lie between `start` and `end`."""
    of_nodes = []
    for node in nodes:
        gaps = yield from _fetch_gaps(shared, node, timeout)
        of_nodes.append([gap for gap in gaps if _may_overlap(gap, start, end)])
        if not of_nodes[-1]:
            break
    return intersect(of_nodes)


def intersect(of_nodes: Sequence[Sequence[AuditGap]]) -> list[AuditGap]:
    """Returns the ranges that every node lacks.

    A range counts as expired if the retention of any node has removed it, because the others may have joined
    later.
    """
    common = list(of_nodes[0]) if of_nodes else []
    for gaps in of_nodes[1:]:
        common = [shared for one in common for shared in _list_shared(one, gaps)]
    return common


def describe_gap(gap: AuditGap) -> str:
    """Names the records of a gap, and their period as far as it is known."""
    times = {"after": gap.start_time, "before": gap.end_time}
    period = " and ".join(f"{word} {time.isoformat(timespec='seconds')}" for word, time in times.items() if time)
    return f"the mutations {gap.first} to {gap.last}" + (f" ({period})" if period else "")


def _list_shared(one: AuditGap, others: Sequence[AuditGap]) -> Iterator[AuditGap]:
    for other in others:
        begins = max(one, other, key=lambda gap: gap.first)
        ends = min(one, other, key=lambda gap: gap.last)
        if begins.first <= ends.last:
            yield AuditGap(begins.first, ends.last, one.expired or other.expired, begins.start_time, ends.end_time)


def _may_overlap(gap: AuditGap, start: datetime | None, end: datetime | None) -> bool:
    is_earlier = start and gap.end_time and gap.end_time < start
    is_later = end and gap.start_time and gap.start_time > end
    return not (is_earlier or is_later)


def _fetch_gaps(shared: SharedState, node: str, timeout: float | None) -> Flow[Sequence[AuditGap]]:
    request = pb.GetAuditHeadRequest(find_missing=True)
    response = yield from call(shared, request, pb.GetAuditHeadResponse, timeout=timeout, only=node)
    return decode.audit_gaps(response.missing)
