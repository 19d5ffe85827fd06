"""Merges the audit logs of several nodes into one listing. The SDK, the command line and the console share it."""

from collections.abc import Iterable

from qkms_client.errors import QkmsError
from qkms_client.flows.audit.backwards import position_of
from qkms_client.types.access import AuditChain, AuditRecord


class AuditMerge:
    """Orders calls by time, and mutations by number. A mutation that several nodes have is listed once.

    The caller reads the logs. It offers the next record of each node in `awaited`, calls `take`, and repeats that.
    A node that fails is named in `errors`, and the others go on.
    """

    def __init__(self, nodes: Iterable[str], chain: AuditChain, *, newest_first: bool) -> None:
        self.found: list[tuple[str, AuditRecord]] = []
        self.errors: dict[str, QkmsError] = {}
        self._open = list(nodes)
        self._chain = chain
        self._newest_first = newest_first
        self._next: dict[str, AuditRecord] = {}

    @property
    def is_complete(self) -> bool:
        """Whether every log has ended or failed."""
        return not self._open

    @property
    def awaited(self) -> list[str]:
        """The nodes whose next record is needed."""
        return [node for node in self._open if node not in self._next]

    def offer(self, node: str, result: AuditRecord | QkmsError | None) -> None:
        """Accepts a node's next record, its failure, or None at the end of its log."""
        if isinstance(result, AuditRecord):
            self._next[node] = result
            return
        self._open.remove(node)
        if result is not None:
            self.errors[node] = result

    def take(self) -> None:
        """Moves the record whose turn it is to `found`, if one is left."""
        if not self._next:
            return
        node = min(self._next, key=self._rank) if len(self._next) > 1 else next(iter(self._next))
        record = self._next.pop(node)
        self.found.append((node, record))
        if self._chain is AuditChain.MUTATIONS:
            self._next = {other: each for other, each in self._next.items() if each != record}

    def _rank(self, node: str) -> float:
        record = self._next[node]
        if record.time is None:  # it is damaged, and keeps its place in its own log
            return float("-inf")
        place = position_of(record) if self._chain is AuditChain.MUTATIONS else record.time.timestamp()
        return -place if self._newest_first else place
