"""Implements AuditService: translates between protocol messages and the audit use cases."""

from contextlib import suppress

import msgspec

from qkms.audit import MAX_NUMBER, SignedHead
from qkms.v1 import audit_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, paging
from qkms_node.api.convert.header import Headers, mutation_request
from qkms_node.api.convert.mapping import MessageOf, timestamp
from qkms_node.api.operations import Handlers, read, write
from qkms_node.audit.records import Fields
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.errors import InvalidField
from qkms_node.ledger.access.records import AnchorRecord, AuditKeyRecord
from qkms_node.service.audit.anchoring import signed
from qkms_node.service.audit.filters import Filter
from qkms_node.service.audit.gaps import Gap
from qkms_node.service.audit.reader import CALLS, Record
from qkms_node.service.audit.use_cases import Audit
from qkms_node.service.audit.verification import MAX_PART, Progress
from qkms_node.service.ledger.freshness import LINEARIZABLE, STALE_OK
from qkms_qkd.unreadable import UNREADABLE

CHAINS = {pb.MUTATIONS: MUTATIONS, pb.CALLS: CALLS}
NUMBERS = {name: number for number, name in CHAINS.items()}
MAX_PATTERN = 320
MAX_TOKEN = 8_192


class AuditHandlers(Handlers):
    """The operations of qkms.v1.AuditService."""

    SERVICE = "AuditService"
    ADMINISTERS = True
    AT_WITNESS = True

    def __init__(self, audit: Audit, headers: Headers) -> None:
        self._audit = audit
        self._headers = headers

    @read("audit.query", cost=fields.estimate_page)
    async def QueryAudit(self, caller: Caller, request: pb.QueryAuditRequest) -> pb.QueryAuditResponse:
        chain = CHAINS.get(request.chain)
        if chain is None:
            raise InvalidField("chain", "is missing or unknown; use MUTATIONS or CALLS")
        size = fields.page_size(request.page_size)
        after = paging.number(request.page_token)
        page = await self._audit.query(caller.principal, chain, parse_filter(request.filter), after, size)
        response = pb.QueryAuditResponse(
            header=self._headers.make(STALE_OK),
            next_page_token=str(page.after) if page.after else "",
            undecided=pb.UndecidedRecords(
                earlier_release_time=timestamp(page.undecided.earlier_release_ms),
                counted_time=timestamp(page.undecided.counted_ms),
            ),
        )
        for found in page.records:
            if request.lines_only and not found.damage:
                response.records.add(line=found.line)
            else:
                response.records.append(record(found))
        return response

    @read("audit.verify")
    async def VerifyAudit(self, caller: Caller, request: pb.VerifyAuditRequest) -> pb.VerifyAuditResponse:
        if request.page_size < 0:
            raise InvalidField("page_size", "is negative; use 0 to verify everything in one call")
        progress = await self._audit.verify(
            caller.principal, parse_progress(request), min(request.page_size, MAX_PART)
        )
        response = pb.VerifyAuditResponse(
            header=self._headers.make(STALE_OK),
            next_page_token="" if progress.is_done else msgspec.json.encode(progress).decode(),
            verified_records=sum(each.records for each in progress.verdicts),
            remaining_records=progress.remaining,
            verdicts=[
                pb.ChainVerdict(
                    chain=NUMBERS[each.chain],
                    intact=not each.broken,
                    records=each.records,
                    anchors=each.anchors,
                    broken_record=each.broken,
                    other_anchors=each.other_anchors,
                    problem=each.problem,
                    first_record=each.first,
                )
                for each in progress.verdicts
                if progress.is_done
            ],
        )
        if progress.is_done and (mutations := response.verdicts[0]).intact:
            found = await self._audit.find_missing(caller.principal)
            gaps = [gap for gap in found if gap.last > progress.after_mutation]
            mutations.missing.CopyFrom(_encode_gaps(gaps))
        return response

    @read("audit.query")
    async def GetAuditHead(self, caller: Caller, request: pb.GetAuditHeadRequest) -> pb.GetAuditHeadResponse:
        mutations, calls = self._audit.heads(caller.principal)
        missing = _encode_gaps(await self._audit.find_missing(caller.principal)) if request.find_missing else None
        return pb.GetAuditHeadResponse(
            header=self._headers.make(STALE_OK),
            mutations=pb.ChainHead(chain=pb.MUTATIONS, length=mutations.length, head=mutations.digest),
            calls=_anchor(calls),
            failure=self._audit.failure,
            missing=missing,
        )

    @read("audit.query", cost=fields.estimate_page)
    async def ListAnchors(self, caller: Caller, request: pb.ListAnchorsRequest) -> pb.ListAnchorsResponse:
        wanted = fields.parse_consistency(request.consistency, request.HasField("consistency")) or LINEARIZABLE
        size = fields.page_size(request.page_size)
        after = parse_anchor_token(request.page_token)
        found, keys = await self._audit.anchors(caller.principal, request.node_id, after, size, wanted)
        return pb.ListAnchorsResponse(
            header=self._headers.make(wanted),
            anchors=map(_committed, found),
            keys=map(_key, keys),
            next_page_token=f"{found[-1].key_id}/{found[-1].length}" if len(found) == size else "",
        )

    @write("audit.anchor")
    async def AnchorAudit(self, caller: Caller, request: pb.AnchorAuditRequest) -> pb.AnchorAuditResponse:
        outcome = await self._audit.anchor(mutation_request(caller.principal, request), request.node_id)
        assert outcome.anchor is not None
        return pb.AnchorAuditResponse(
            header=self._headers.make(), anchor=_committed(outcome.anchor), replayed=outcome.replayed
        )


_content = MessageOf(
    pb.AuditRecord,
    Fields,
    given=("line", "damage"),
    number=lambda content: content.n,
    time=lambda content: timestamp(content.time_ms),
    decisions=lambda content: [
        pb.AuditDecision(action=action, key=key, allowed=allowed, rule=rule)
        for action, key, allowed, rule in content.decisions
    ],
)


def record(found: Record) -> pb.AuditRecord:
    """A line of a chain with its content; only the line if it is invalid."""
    if found.fields is None:
        return pb.AuditRecord(line=found.line, damage=found.damage)
    return _content(found.fields, line=found.line, damage=found.damage)


def parse_filter(message: pb.AuditFilter) -> Filter:
    """Converts a filter. Raises InvalidField."""
    names = "principal", "method", "resource", "code", "request_id", "metadata", "credential"
    patterns = {name: getattr(message, name) for name in names}
    for name, pattern in patterns.items():
        if len(pattern) > MAX_PATTERN:
            raise InvalidField(f"filter.{name}", f"has {len(pattern)} characters; the maximum is {MAX_PATTERN}")
    start = message.start_time.ToMilliseconds() if message.HasField("start_time") else 0
    end = message.end_time.ToMilliseconds() if message.HasField("end_time") else 0
    return Filter(**patterns, start_ms=start, end_ms=end)


def parse_progress(request: pb.VerifyAuditRequest) -> Progress:
    """Where a verification begins or continues. Raises InvalidField."""
    if not request.page_token:
        return Progress(min(request.after_mutation, MAX_NUMBER // 2), min(request.after_call, MAX_NUMBER // 2))
    with suppress(*UNREADABLE):
        if (progress := msgspec.json.decode(request.page_token[:MAX_TOKEN], type=Progress)).is_plausible:
            return progress
    raise InvalidField("page_token", "is not from VerifyAudit; begin again without it")


def parse_anchor_token(page_token: str) -> tuple[str, int]:
    """The anchor (key_id, length) after which a page begins. Raises InvalidField."""
    key_id, _, length = page_token.partition("/")
    return key_id, paging.number(length)


def _encode_gaps(gaps: list[Gap]) -> pb.AuditGaps:
    return pb.AuditGaps(
        gaps=(
            pb.AuditGap(
                first=gap.first,
                last=gap.last,
                expired=gap.is_expired,
                start_time=timestamp(gap.start_ms),
                end_time=timestamp(gap.end_ms),
            )
            for gap in gaps
        )
    )


def _anchor(head: SignedHead) -> pb.Anchor:
    return pb.Anchor(
        node_id=head.node_id,
        key_id=head.key_id,
        length=head.head.length,
        head=head.head.digest,
        ed25519_signature=head.ed25519_signature,
        mldsa65_signature=head.mldsa65_signature,
    )


def _committed(anchor: AnchorRecord) -> pb.Anchor:
    message = _anchor(signed(anchor))
    message.time.FromMilliseconds(anchor.time_ms)
    message.revision = anchor.revision
    return message


_key = MessageOf(
    pb.AuditKey,
    AuditKeyRecord,
    ed25519_public_key=lambda key: key.ed25519_public,
    mldsa65_public_key=lambda key: key.mldsa65_public,
)
