"""A search of the audit logs of one or several nodes: newest first, and only as far as pages are opened."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from datetime import UTC, datetime

from qkms.rpc_facts import Kind
from qkms.v1.rpc_table import RPCS
from qkms_client.errors import QkmsError
from qkms_client.types.access import AuditRecord

ROUTINE = frozenset({"anchor_audit", *(name for name, rpc in RPCS.items() if rpc.kind is Kind.ROUTINE_READ)})
"""Methods that monitoring, the console and the nodes call all the time."""


class AuditSearch:
    """Merges each node's records by time. A node that fails is named in `errors`, and the others go on."""

    def __init__(self, logs: Mapping[str, AsyncIterator[AuditRecord]], *, hides_routine: bool) -> None:
        self.found: list[tuple[str, AuditRecord]] = []
        self.errors: dict[str, QkmsError] = {}
        self._logs = dict(logs)
        self._hides_routine = hides_routine
        self._next: dict[str, AuditRecord] = {}

    @property
    def is_complete(self) -> bool:
        """Whether there are no older records."""
        return not self._logs

    async def extend(self, count: int) -> None:
        """Searches until `count` records are found, or the logs end. One call at a time."""
        await asyncio.gather(*(self._advance(node) for node in self._logs if node not in self._next))
        while self._next and len(self.found) < count:
            # A record without a time is damaged, and keeps its place in its own log.
            node = max(self._next, key=lambda node: self._next[node].time or datetime.max.replace(tzinfo=UTC))
            self.found.append((node, self._next.pop(node)))
            await self._advance(node)

    async def _advance(self, node: str) -> None:
        try:
            async for record in self._logs[node]:
                if not (self._hides_routine and _is_routine(record)):
                    self._next[node] = record
                    return
        except QkmsError as error:
            self.errors[node] = error
        del self._logs[node]


def _is_routine(record: AuditRecord) -> bool:
    return record.method in ROUTINE and record.code in ("OK", "") and not record.damage
