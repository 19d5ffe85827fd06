"""Implements the methods of AuditService that tell who uses which key, and who calls most."""

import secrets

import msgspec

from qkms.v1 import audit_pb2 as pb
from qkms_node.api.caller import Caller
from qkms_node.api.convert import fields, paging
from qkms_node.api.convert.header import Headers
from qkms_node.api.convert.mapping import timestamp
from qkms_node.api.handlers.audit import MAX_PATTERN
from qkms_node.api.operations import Handlers, read
from qkms_node.audit.usage_table import Position, Wanted
from qkms_node.errors import InvalidField
from qkms_node.service.audit.usage import Usage
from qkms_node.service.audit.usage_counter import Coverage
from qkms_node.service.ledger.freshness import STALE_OK
from qkms_qkd.unreadable import UNREADABLE

MAX_HIDDEN = 1_000


class UsageHandlers(Handlers):
    """The operations on a node's usage figures."""

    SERVICE = "AuditService"
    ADMINISTERS = True

    def __init__(self, usage: Usage, headers: Headers) -> None:
        self._usage = usage
        self._headers = headers
        self._hidden: dict[str, Position] = {}
        """The latest positions that no page token may show, each by the random text that stands for it."""

    @read("keys.usage", cost=fields.estimate_page)
    async def ListUsage(self, caller: Caller, request: pb.ListUsageRequest) -> pb.ListUsageResponse:
        key_id = request.key_id and fields.key_id("key_id", request.key_id)
        if request.version and not key_id:
            raise InvalidField("version", "needs key_id")
        if key_id and request.prefix:
            raise InvalidField("prefix", "excludes key_id")
        wanted = Wanted(
            key_id, request.version, _check("prefix", request.prefix), _check("principal", request.principal)
        )
        size = fields.page_size(request.page_size)
        text = paging.after(request, request.page_token)
        after = self._hidden.get(text) or _parse_position(text)
        rows, end, coverage = await self._usage.page(caller.principal, wanted, after, size)
        last = ""
        if end is not None:
            last = msgspec.json.encode(end).decode() if rows and rows[-1][:4] == end else self._hide(end)
        return pb.ListUsageResponse(
            header=self._headers.make(STALE_OK),
            usage=[
                pb.VersionUsage(
                    key_id=row.key_id,
                    version=row.version,
                    principal=row.principal,
                    method=row.method,
                    first_time=timestamp(row.first_ms),
                    last_time=timestamp(row.last_ms),
                    calls=row.calls,
                    failed=row.failed,
                )
                for row in rows
            ],
            next_page_token=last and paging.token(request, last),
            may_omit_keys=not (key_id or self._usage.may_see_all(caller.principal, request.prefix)),
            coverage=_encode_coverage(coverage),
        )

    @read("keys.usage")
    async def GetLastUses(self, caller: Caller, request: pb.GetLastUsesRequest) -> pb.GetLastUsesResponse:
        if len(request.key_ids) > fields.MAX_PAGE:
            raise InvalidField("key_ids", f"has {len(request.key_ids)} keys; the maximum is {fields.MAX_PAGE}")
        key_ids = [fields.key_id("key_ids", each) for each in request.key_ids]
        times, coverage = await self._usage.find_last_uses(caller.principal, key_ids)
        return pb.GetLastUsesResponse(
            header=self._headers.make(STALE_OK),
            uses=[pb.LastUse(key_id=key_id, time=timestamp(time_ms)) for key_id, time_ms in times.items()],
            coverage=_encode_coverage(coverage),
        )

    @read("audit.query", urgent=True)
    async def ListBusiest(self, caller: Caller, request: pb.ListBusiestRequest) -> pb.ListBusiestResponse:
        found, since_ms = await self._usage.list_busiest(caller.principal, _check("method", request.method))
        return pb.ListBusiestResponse(
            header=self._headers.make(STALE_OK),
            callers=[
                pb.CallerLoad(principal=principal, method=method, calls=calls, failed=failed)
                for principal, method, calls, failed in found
            ],
            since_time=timestamp(since_ms),
        )

    def _hide(self, position: Position) -> str:
        """Returns a stand-in for a position, which may name another tenant's key and its caller."""
        if len(self._hidden) >= MAX_HIDDEN:
            del self._hidden[next(iter(self._hidden))]
        text = secrets.token_hex(16)
        self._hidden[text] = position
        return text


def _check(field: str, pattern: str) -> str:
    if len(pattern) > MAX_PATTERN:
        raise InvalidField(field, f"has {len(pattern)} characters; the maximum is {MAX_PATTERN}")
    if "\0" in pattern:  # SQLite would end the text there
        raise InvalidField(field, "contains a zero byte")
    return pattern


def _parse_position(text: str) -> Position | None:
    if not text:
        return None
    try:
        position: Position = msgspec.json.decode(text, type=Position)
    except UNREADABLE:
        position = ("", -1, "", "")
    if not 0 <= position[1] < 2**32:
        raise InvalidField("page_token", "is invalid or has expired; start again without a token")
    return position


def _encode_coverage(coverage: Coverage) -> pb.UsageCoverage:
    message = pb.UsageCoverage(
        since_time=timestamp(coverage.since_ms), until_time=timestamp(coverage.until_ms), problem=coverage.problem
    )
    for node_id, time_ms in coverage.removals.items():
        message.removed_members[node_id].FromMilliseconds(time_ms)
    return message
