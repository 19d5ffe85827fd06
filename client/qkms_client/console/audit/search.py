"""A search of the audit logs of one or several nodes: newest first, and only as far as pages are opened."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from datetime import datetime

from qkms.rpc_facts import Kind
from qkms.v1.rpc_table import RPCS
from qkms_client.errors import QkmsError
from qkms_client.flows.audit.merge import AuditMerge
from qkms_client.types.access import AuditChain, AuditRecord

_ROUTINE_READS = [name for name, rpc in RPCS.items() if rpc.kind is Kind.ROUTINE_READ]
ROUTINE = frozenset({"anchor_audit", "AuditService/ListAnchors", *_ROUTINE_READS})
"""Methods that monitoring, the console and the nodes call all the time."""
_REFRESHES = re.compile(r"\w+/(GetKey|GetRecovery|ExplainPolicy|List\w+)")
"""Methods with which the console refreshes its pages. They are routine only for its own principal."""

ListGaps = Callable[[list[str], datetime | None], Awaitable[list[str]]]
"""Names the periods that these nodes' logs lack since a time; for None, in the whole period of the search."""


class AuditSearch(AuditMerge):
    """Reads the logs at the same time, and merges their records by time."""

    def __init__(
        self,
        logs: Mapping[str, AsyncIterator[AuditRecord]],
        *,
        hides_routine: bool,
        list_gaps: ListGaps | None = None,
        own_principal: str | None = None,
        only_refusals: bool = False,
    ) -> None:
        super().__init__(logs, AuditChain.CALLS, newest_first=True)
        self.gaps: list[str] = []
        """A sentence for each period that is missing, as far back as the search has come."""
        self._gaps_error: QkmsError | None = None
        self._only_refusals = only_refusals
        self._list_gaps = list_gaps
        self._logs = logs
        self._own_principal = own_principal
        self._hides_routine = hides_routine

    @property
    def failures(self) -> list[QkmsError]:
        """The errors of all calls that have failed."""
        return [*self.errors.values(), *([] if self._gaps_error is None else [self._gaps_error])]

    async def extend(self, count: int) -> None:
        """Searches until `count` records are found, or the logs end. One call at a time."""
        await asyncio.gather(*map(self._advance, self.awaited))
        while not self.is_complete and len(self.found) < count:
            self.take()
            for node in self.awaited:
                await self._advance(node)
        read = [node for node in self._logs if node not in self.errors]
        if read and self._list_gaps is not None:
            try:
                self.gaps = await self._list_gaps(read, None if self.is_complete else self.found[-1][1].time)
            except QkmsError as error:
                self._gaps_error = error
                self.gaps = [f"it is unknown whether the logs cover the whole period: {error}"]

    async def _advance(self, node: str) -> None:
        try:
            async for record in self._logs[node]:
                if self._only_refusals and _is_sound(record):
                    continue
                if not (self._hides_routine and _is_routine(record, self._own_principal)):
                    self.offer(node, record)
                    return
        except QkmsError as error:
            self.offer(node, error)
        else:
            self.offer(node, None)


def _is_routine(record: AuditRecord, own_principal: str | None) -> bool:
    is_refresh = record.principal == own_principal and bool(_REFRESHES.fullmatch(record.method))
    return (record.method in ROUTINE or is_refresh) and _is_sound(record)


def _is_sound(record: AuditRecord) -> bool:
    return record.code in ("OK", "") and not record.damage
