"""AuditService: queries, verification and anchors of the audit log."""

from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from datetime import datetime
from typing import Any
from uuid import UUID

from qkms_client.aio.runner import AsyncRunner
from qkms_client.consistency import Consistency
from qkms_client.errors import QkmsError, Unavailable
from qkms_client.flows import audit as flows
from qkms_client.flows.audit_backwards import BackwardScan
from qkms_client.flows.audit_gaps import list_gaps
from qkms_client.flows.audit_merge import AuditMerge
from qkms_client.flows.audit_spelling import explain_no_match, spell_code, spell_method, spell_resource
from qkms_client.flows.census import Census, take_census
from qkms_client.transport.client_state import new_request_id
from qkms_client.types.access import (
    AuditAnchor,
    AuditChain,
    AuditHeads,
    AuditKey,
    AuditMatches,
    AuditRecord,
    AuditVerdict,
)


class AsyncAuditCalls(AsyncRunner):
    """Methods of AuditService. `node`: the id of a member; None: any healthy node. Each node has its own log
    of calls.
    """

    async def search_audit(
        self,
        chain: AuditChain,
        *,
        node: str | None = None,
        principal: str = "",
        method: str = "",
        resource: str = "",
        code: str = "",
        request_id: str = "",
        metadata: str = "",
        start_time: datetime | None = None,
        end_time: datetime | None = None,
        newest_first: bool = False,
        before: int | None = None,
        limit: int = 1_000,
        timeout: float | None = None,
    ) -> AuditMatches:
        """Searches the logs of every member, or only that of `node`, and names what it could not search.

        It returns up to `limit` records: calls in order of time, and mutations in order of number. The other
        arguments are those of `query_audit`. For calls, `before` needs `node`. If no node can be read at all, it
        raises the first node's error.
        """
        is_of_calls = chain is AuditChain.CALLS
        if limit < 1:
            raise ValueError("limit must be at least 1")
        if before is not None and is_of_calls and node is None:
            raise ValueError("before needs node: each node numbers its own calls")
        census = await self._run(take_census(self._rules, timeout)) if node is None else Census({node: node})
        filters: dict[str, Any] = {
            "principal": principal,
            "method": method,
            "resource": resource,
            "code": code,
            "request_id": request_id,
            "metadata": metadata,
        }
        logs = {
            member: self.query_audit(
                chain,
                node=name,
                start_time=start_time,
                end_time=end_time,
                newest_first=newest_first,
                before=before,
                timeout=timeout,
                **filters,
            )
            for member, name in census.names.items()
        }
        merge = AuditMerge(logs, chain, newest_first=newest_first)
        while not merge.is_complete and len(merge.found) < limit:
            for member in merge.awaited:
                merge.offer(member, await _read_next(logs[member]))
            merge.take()
        read = {member: name for member, name in census.names.items() if member not in merge.errors}
        if not read:
            raise next(iter(merge.errors.values()), Unavailable("; ".join(census.describe_omissions())))
        records = [
            replace(each, node=each.node or at) if is_of_calls or each.damage else each for at, each in merge.found
        ]
        if not merge.is_complete and newest_first:
            start_time = records[-1].time or start_time
        elif not merge.is_complete:
            end_time = records[-1].time or end_time
        gaps = await self._run(
            list_gaps(self._rules, chain, read, None if node else census, start_time, end_time, timeout)
        )
        numbers = [each.number for each in records if not each.damage]
        if not is_of_calls and len(set(numbers)) < len(numbers):
            gaps.append("the nodes have different mutations under one number, as after a failover; name one node")
        # Every member has the mutations, and a witness serves no keys.
        unread = census.describe_omissions() if is_of_calls else []
        for member, error in merge.errors.items():
            is_needed = is_of_calls and member not in census.witnesses
            (unread if is_needed else gaps).append(f"the log of {member} could not be read: {error}")
        hints = () if records else tuple(explain_no_match(chain, **filters))
        return AuditMatches(tuple(records), tuple(unread), tuple(gaps), hints, not merge.is_complete)

    async def query_audit(
        self,
        chain: AuditChain,
        *,
        node: str | None = None,
        principal: str = "",
        method: str = "",
        resource: str = "",
        code: str = "",
        request_id: str = "",
        metadata: str = "",
        start_time: datetime | None = None,
        end_time: datetime | None = None,
        newest_first: bool = False,
        before: int | None = None,
        after: int = 0,
        page_size: int = 100,
        timeout: float | None = None,
    ) -> AsyncIterator[AuditRecord]:
        """Returns audit records in order of number, fetched page by page from one node. Filters are patterns with
        `*`. `resource` may also be a bare id: `payments` finds `keys/payments` and its versions. `metadata`
        matches one `NAME=VALUE` of a record's metadata. A method or code may have any usual spelling, such as
        `CreateKey` or `create_key`.

        A node has only the calls that it served itself. To learn what happened in the cluster, use `search_audit`.

        `newest_first` reverses the order, and reads only the part of the chain between the two times. `before`
        continues such a listing below a record's number; without `newest_first` it raises ValueError. `after`
        continues a listing in the usual order, and raises HistoryCompacted if the next record is gone.
        """
        if before is not None and not newest_first:
            raise ValueError("before needs newest_first")
        if after and newest_first:
            raise ValueError("after excludes newest_first")
        method = spell_method(chain, method)
        resource = spell_resource(resource)
        code = spell_code(code)
        filter_ = flows.audit_filter(principal, method, resource, code, request_id, start_time, end_time, metadata)
        where = self._check_node(node)
        token = str(after or "")
        if newest_first:
            heads = await self.audit_heads(node, timeout=timeout)
            length = heads.calls.length if chain is AuditChain.CALLS else heads.mutations_length
            high = length if before is None else min(length, before - 1)
            scan = BackwardScan(
                self._rules, chain, filter_, self._pin(where, heads.node_id), page_size, timeout, high
            )
            await self._run(scan.narrow())
            while not scan.is_done:
                for each in await self._run(scan.read()):
                    if flows.concerns(each, resource, metadata):
                        yield each
            return
        while True:
            page = flows.audit_page(self._rules, chain, filter_, where, token, page_size, timeout)
            found, token, responder = await self._run(page)
            for each in found:
                if flows.concerns(each, resource, metadata):
                    yield each
            if not token:
                return
            where = self._pin(where, responder)

    def _pin(self, node: str | None, responder: str) -> str | None:
        """The node from which the rest of a chain must come."""
        has_choice = len(self.endpoints) > 1 or not self.profile.pin_endpoints
        return self._check_node(responder) if node is None and has_choice else node

    async def verify_audit(
        self,
        node: str | None = None,
        *,
        start_time: datetime | None = None,
        progress: Callable[[int, int], object] | None = None,
        timeout: float | None = None,
    ) -> list[AuditVerdict]:
        """Makes a node verify its own audit files against the ledger. To verify an export, see
        `audit_export.check`.

        The node verifies one range per call, and `timeout` applies to each. `progress` gets the number of verified
        records and their total. With `start_time`, it may leave out earlier records.
        """
        where = self._check_node(node)
        afters = [0, 0]
        if start_time is not None:
            where = self._pin(where, (await self.audit_heads(node, timeout=timeout)).node_id)
            for index, chain in enumerate((AuditChain.MUTATIONS, AuditChain.CALLS)):
                async for last in self.query_audit(
                    chain, node=where, end_time=start_time, newest_first=True, timeout=timeout
                ):
                    afters[index] = 0 if last.damage else last.number
                    break
        request = flows.verify_request(*afters)
        while True:
            page = await self._run(flows.verify_page(self._rules, where, request, timeout))
            if not page.next_page_token:
                return flows.read_verdicts(page)
            if progress is not None:
                progress(page.verified_records, page.verified_records + page.remaining_records)
            request.page_token = page.next_page_token
            where = self._pin(where, page.header.node_id)

    async def audit_heads(self, node: str | None = None, *, timeout: float | None = None) -> AuditHeads:
        """Returns the length and head of both chains at a node; the node signs the head of its calls."""
        return await self._run(flows.audit_heads(self._rules, self._check_node(node), timeout))

    async def list_anchors(
        self, node_id: str = "", *, consistency: Consistency | None = None, timeout: float | None = None
    ) -> tuple[list[AuditAnchor], list[AuditKey]]:
        """Returns the anchors in the ledger, of one node or of all, and every registered audit key."""
        anchors: list[AuditAnchor] = []
        token = ""
        while True:
            page = flows.anchor_page(self._rules, node_id, token, consistency, timeout)
            found, keys, token = await self._run(page)
            anchors += found
            if not token:
                return anchors, keys

    async def anchor_audit(
        self, node: str, *, request_id: str | UUID | None = None, timeout: float | None = None
    ) -> AuditAnchor:
        """Makes a node anchor its call log in the ledger now. Raises AuditBroken."""
        known = self._check_node(node) or node
        return await self._run(flows.anchor_audit(self._rules, known, new_request_id(request_id), timeout))


async def _read_next(log: AsyncIterator[AuditRecord]) -> AuditRecord | QkmsError | None:
    try:
        async for record in log:
            return record
    except QkmsError as error:
        return error
    return None
