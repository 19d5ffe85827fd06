"""Use cases of AuditService. Files are read in a thread, never on the event loop."""

from qkms.audit import Head, SignedHead
from qkms_node.access.guard import Guard
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.segments import find_oldest, lines_after
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.config.node import Config
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.access.records import AnchorRecord, AuditKeyRecord
from qkms_node.ledger.commands import Outcome, Request
from qkms_node.service.access.authorization import admit
from qkms_node.service.audit.anchoring import FOLDER, Anchorer
from qkms_node.service.audit.filters import Filter
from qkms_node.service.audit.gaps import Gap, find_gaps
from qkms_node.service.audit.reader import CALLS, Page, call_page, mutation_page
from qkms_node.service.audit.verification import MAX_PART, Progress, Verification, read_window
from qkms_node.service.audit.verifier import describe_read_error
from qkms_node.service.ledger.freshness import LINEARIZABLE, Consistency, Freshness
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.work.queue import WorkQueue


class Audit:
    """Reads and verifies this node's audit chains, and anchors them on request."""

    def __init__(
        self,
        config: Config,
        guard: Guard,
        store: LedgerStore,
        freshness: Freshness,
        calls: CallLog,
        anchorer: Anchorer,
        work: WorkQueue,
    ) -> None:
        self._guard = guard
        self._store = store
        self._freshness = freshness
        self._calls = calls
        self._anchorer = anchorer
        self._work = work
        self._folder = config.node.data_dir / FOLDER
        self._verification = Verification(config, store, calls, anchorer)
        self.node_id = config.node.id

    @property
    def failure(self) -> str:
        """The current audit failure of this node; empty: none."""
        return self._anchorer.failure

    async def query(self, principal: str, chain: str, wanted: Filter, after: int, limit: int) -> Page:
        """Returns up to `limit` records after number `after`. Raises QkmsError."""
        self._guard.require(principal, "audit.query")
        try:
            return await self._work.read(principal, self._page, chain, wanted, after, limit)
        except OSError as error:
            raise self._build_unavailable(error) from None

    async def verify(self, principal: str, progress: Progress, limit: int) -> Progress:
        """Verifies up to `limit` more records against the ledger and its anchors; all of them if `limit` is 0.

        Even a complete verification works in parts, so that queries get their turn and a cancelled call ends.
        """
        self._guard.require(principal, "audit.verify")
        while not progress.is_done:
            progress = await self._work.read(principal, self._verification.advance, progress, limit or MAX_PART)
            if limit:
                break
        return progress

    async def find_missing(self, principal: str) -> list[Gap]:
        """Returns the mutations that this node lacks. Call it after `verify` or `heads`, which check the policy.

        Raises QkmsError.
        """
        window = read_window(self._store)
        if not window.base.length:
            return []
        try:
            return await self._work.read(principal, find_gaps, self._folder, window, self._calls.summaries)
        except OSError as error:
            raise self._build_unavailable(error) from None

    def heads(self, principal: str) -> tuple[Head, SignedHead]:
        """Returns the heads of the mutations and of this node's calls, signed if the audit key is open."""
        self._guard.require(principal, "audit.query")
        with self._store.view() as state:
            mutations = Head(state.audit_length, state.audit_head)
        head = self._calls.head
        signed = key.sign(head) if (key := self._anchorer.key) else SignedHead(self.node_id, "", head, b"", b"")
        return mutations, signed

    async def anchors(
        self, principal: str, node_id: str, after: tuple[str, int], limit: int, wanted: Consistency
    ) -> tuple[list[AnchorRecord], list[AuditKeyRecord]]:
        """Returns up to `limit` anchors (of one node or all) after (key_id, length), and every audit key."""
        await admit(self._guard, self._freshness, wanted, principal, "audit.query")
        with self._store.view() as state:
            positions = sorted(position for position in state.anchors if position > after)
            found = [state.anchors[position] for position in positions]
            keys = sorted(state.audit_keys.values(), key=lambda key: (key.node_id, key.register_ms))
        return [anchor for anchor in found if not node_id or anchor.node_id == node_id][:limit], keys

    async def anchor(self, request: Request, node_id: str) -> Outcome:
        """Anchors this node's calls now; `node_id` must be this node. Raises QkmsError, such as AUDIT_BROKEN.

        Any node can respond to a retry.
        """
        self._guard.require(request.principal, "audit.anchor")
        if node_id != self.node_id:
            await self._freshness.ensure(LINEARIZABLE)
            with self._store.view() as state:
                is_retry = request.request_id in state.requests
            if not is_retry:
                raise InvalidField("node_id", f"is {node_id[:80]!r}, but this is {self.node_id}; call that node")
        return await self._anchorer.anchor(request)

    def _build_unavailable(self, error: OSError) -> QkmsError:
        why = f"the audit of {self.node_id} {describe_read_error(error)}; fix the cause, or ask another node"
        return QkmsError("AUDIT_UNAVAILABLE", why)

    def _page(self, chain: str, wanted: Filter, after: int, limit: int) -> Page:
        """Reads a page, and starts again if a file was archived or deleted during the read."""
        self._calls.repair()
        while True:
            oldest = find_oldest(self._folder, chain)
            try:
                return self._read_page(chain, wanted, after, limit)
            except FileNotFoundError:
                if oldest == find_oldest(self._folder, chain):
                    raise

    def _read_page(self, chain: str, wanted: Filter, after: int, limit: int) -> Page:
        start = self._anchorer.read_start()
        if chain == CALLS:
            gone = start.length
        else:
            gone = oldest.number - 1 if (oldest := next(lines_after(self._folder, MUTATIONS, 0), None)) else 0
        if 0 < after < gone:
            why = f"records {after + 1} to {gone} were archived or deleted at {self.node_id}; begin again"
            raise QkmsError("HISTORY_COMPACTED", why)
        if chain == CALLS:
            return call_page(self._folder, start, self._calls.head, after, wanted, limit, self._calls.summaries)
        return mutation_page(self._folder, read_window(self._store), after, wanted, limit, self._calls.summaries)
