"""A search of the audit logs of one or several nodes: newest first, and only as far as pages are opened."""

import asyncio
from collections.abc import AsyncIterator, Mapping

from qkms.rpc_facts import Kind
from qkms.v1.rpc_table import RPCS
from qkms_client.errors import QkmsError
from qkms_client.flows.audit_merge import AuditMerge
from qkms_client.types.access import AuditChain, AuditRecord

ROUTINE = frozenset({"anchor_audit", *(name for name, rpc in RPCS.items() if rpc.kind is Kind.ROUTINE_READ)})
"""Methods that monitoring, the console and the nodes call all the time."""


class AuditSearch(AuditMerge):
    """Reads the logs at the same time, and merges their records by time."""

    def __init__(self, logs: Mapping[str, AsyncIterator[AuditRecord]], *, hides_routine: bool) -> None:
        super().__init__(logs, AuditChain.CALLS, newest_first=True)
        self._logs = logs
        self._hides_routine = hides_routine

    async def extend(self, count: int) -> None:
        """Searches until `count` records are found, or the logs end. One call at a time."""
        await asyncio.gather(*map(self._advance, self.awaited))
        while not self.is_complete and len(self.found) < count:
            self.take()
            for node in self.awaited:
                await self._advance(node)

    async def _advance(self, node: str) -> None:
        try:
            async for record in self._logs[node]:
                if not (self._hides_routine and _is_routine(record)):
                    self.offer(node, record)
                    return
        except QkmsError as error:
            self.offer(node, error)
        else:
            self.offer(node, None)


def _is_routine(record: AuditRecord) -> bool:
    return record.method in ROUTINE and record.code in ("OK", "") and not record.damage
