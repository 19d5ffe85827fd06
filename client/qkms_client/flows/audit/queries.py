"""Audit: queries and verification at a node, heads, and anchors."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime

from google.protobuf.timestamp_pb2 import Timestamp

from qkms.v1 import audit_pb2 as pb
from qkms_client.codec import decode_access as decode
from qkms_client.codec.mapping import time as decode_time
from qkms_client.consistency import Consistency
from qkms_client.transport.calls.call import SharedState, call
from qkms_client.transport.flow import Flow
from qkms_client.types import access as t

VERIFY_PAGE = 50_000


def audit_filter(
    principal: str,
    method: str,
    resource: str,
    code: str,
    request_id: str,
    start_time: datetime | None,
    end_time: datetime | None,
    metadata: str = "",
    credential: str = "",
) -> pb.AuditFilter:
    """Converts a filter to a message.

    A bare id becomes a pattern that matches too many resources, so pass the matches through `keep_concerned`.
    """
    return pb.AuditFilter(
        principal=principal,
        method=method,
        resource=f"*/{resource}*" if _is_id(resource) else resource,
        code=code,
        request_id=request_id,
        start_time=_timestamp(start_time),
        end_time=_timestamp(end_time),
        metadata=metadata,
        credential=credential,
    )


def keep_concerned(records: list[t.AuditRecord], resource: str) -> list[t.AuditRecord]:
    """Returns those of a node's matches that belong to the result.

    A bare id, such as `payments`, stands for the resources of that name in any collection, and for their parts.
    """
    if not _is_id(resource):
        return records
    return [
        each
        for each in records
        if each.damage
        or any(decision.key == resource for decision in each.decisions)
        or any(name.split("/")[1:2] == [resource] for name in (each.resource, *each.versions))
    ]


@dataclass
class Undecided:
    """Collects what a node's pages say about records that cannot tell whether they match a filter."""

    earlier_release: datetime | None = None
    counted: datetime | None = None

    def note(self, response: pb.QueryAuditResponse) -> None:
        """Takes note of a page."""
        times = response.undecided
        self.earlier_release = _pick_later(self.earlier_release, decode_time(times.earlier_release_time))
        self.counted = _pick_later(self.counted, decode_time(times.counted_time))

    def describe(self, node: str) -> Iterator[str]:
        """Yields a sentence for each kind of such records."""
        advice = "search for the key or the principal instead"
        if self.earlier_release:
            yield (
                f"{node} has calls up to {self.earlier_release.isoformat(timespec='seconds')} that may match, but "
                f"a release before 0.13.0 recorded them without a version or a certificate; {advice}"
            )
        if self.counted:
            yield (
                f"{node} has refusals up to {self.counted.isoformat(timespec='seconds')} that may match, but it "
                "only counted them; search for the principal instead"
            )


def _pick_later(*times: datetime | None) -> datetime | None:
    return max(filter(None, times), default=None)


def audit_page(
    shared: SharedState,
    chain: t.AuditChain,
    wanted: pb.AuditFilter,
    node: str | None,
    page_token: str,
    page_size: int,
    timeout: float | None,
    undecided: Undecided | None = None,
) -> Flow[tuple[list[t.AuditRecord], str, str]]:
    """Returns one page of QueryAudit, the token of the next page (empty after the last), and the node that
    responded.

    Each node numbers its own calls, so the next page must come from the same node.
    """
    request = pb.QueryAuditRequest(filter=wanted, page_size=page_size, page_token=page_token, lines_only=True)
    request.chain = chain.value  # type: ignore[assignment]
    response = yield from call(shared, request, pb.QueryAuditResponse, timeout=timeout, only=node)
    if undecided is not None and chain is t.AuditChain.CALLS:
        undecided.note(response)
    records = list(map(decode.audit_record, response.records))
    return records, response.next_page_token, response.header.node_id


def verify_page(
    shared: SharedState, node: str | None, request: pb.VerifyAuditRequest, timeout: float | None
) -> Flow[pb.VerifyAuditResponse]:
    """One page of VerifyAudit. The next one must come from the same node."""
    return (yield from call(shared, request, pb.VerifyAuditResponse, timeout=timeout, only=node))


def verify_request(after_mutation: int, after_call: int) -> pb.VerifyAuditRequest:
    """The request for the first page."""
    return pb.VerifyAuditRequest(page_size=VERIFY_PAGE, after_mutation=after_mutation, after_call=after_call)


def read_verdicts(last_page: pb.VerifyAuditResponse) -> list[t.AuditVerdict]:
    """The result of a verification."""
    return [decode.verdict(each) for each in last_page.verdicts]


def audit_heads(shared: SharedState, node: str | None, timeout: float | None) -> Flow[t.AuditHeads]:
    """GetAuditHead of one node, or of any healthy one."""
    request = pb.GetAuditHeadRequest()
    response = yield from call(shared, request, pb.GetAuditHeadResponse, timeout=timeout, only=node)
    return decode.audit_heads(response)


def anchor_page(
    shared: SharedState, node_id: str, page_token: str, consistency: Consistency | None, timeout: float | None
) -> Flow[tuple[list[t.AuditAnchor], list[t.AuditKey], str]]:
    """One page of ListAnchors, every audit key, and the token of the next page."""
    request = pb.ListAnchorsRequest(node_id=node_id, page_token=page_token)
    response = yield from call(shared, request, pb.ListAnchorsResponse, consistency=consistency, timeout=timeout)
    anchors = [decode.anchor(each) for each in response.anchors]
    return anchors, [decode.audit_key(each) for each in response.keys], response.next_page_token


def anchor_audit(shared: SharedState, node: str, request_id: str, timeout: float | None) -> Flow[t.AuditAnchor]:
    """AnchorAudit of one node."""
    request = pb.AnchorAuditRequest(request_id=request_id, node_id=node)
    response = yield from call(shared, request, pb.AnchorAuditResponse, timeout=timeout, only=node)
    return decode.anchor(response.anchor)


def _is_id(resource: str) -> bool:
    """Whether `resource` is a bare id, and not a full name or a pattern.

    `topology` is a full name, because it is the only resource outside a collection.
    """
    return resource not in ("", "topology") and not {"/", "*"} & set(resource)


def _timestamp(time: datetime | None) -> Timestamp | None:
    if time is None:
        return None
    message = Timestamp()
    message.FromDatetime(time)
    return message
