"""Use cases of AuditService. Files are read in a thread, never on the event loop."""

from qkms.audit import AuditPublicKey, Head, SignedHead
from qkms_node.access.guard import Guard
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.chain_files import lines_after, segments
from qkms_node.audit.spool import STEM as MUTATIONS
from qkms_node.config.node import Config
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.access.records import AnchorRecord, AuditKeyRecord
from qkms_node.ledger.commands import Outcome, Request
from qkms_node.service.access.authorization import admit
from qkms_node.service.audit.anchoring import FOLDER, Anchorer, signed
from qkms_node.service.audit.reader import CALLS, Filter, Page, Window, call_page, mutation_page
from qkms_node.service.audit.verifier import Verdict, describe_read_error, verify_calls, verify_mutations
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
        self._config = config
        self._guard = guard
        self._store = store
        self._freshness = freshness
        self._calls = calls
        self._anchorer = anchorer
        self._work = work
        self._folder = config.node.data_dir / FOLDER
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
            why = f"the audit of {self.node_id} {describe_read_error(error)}; fix the cause, or ask another node"
            raise QkmsError("AUDIT_UNAVAILABLE", why) from None

    async def verify(self, principal: str) -> list[Verdict]:
        """Verifies this node's files against the ledger and its anchors."""
        self._guard.require(principal, "audit.verify")
        return await self._work.read(principal, self._verify)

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

    def _window(self) -> Window:
        with self._store.view() as state:
            base = Head(state.audit_length - len(state.audit), state.audit_base)
            return Window(base, list(state.audit), Head(state.audit_length, state.audit_head))

    def _page(self, chain: str, wanted: Filter, after: int, limit: int) -> Page:
        oldest = next(lines_after(self._folder, MUTATIONS, 0), None)
        archived = self._anchorer.read_start().length if chain == CALLS else oldest.number - 1 if oldest else 0
        if 0 < after < archived:
            why = f"records {after + 1} to {archived} of {self.node_id} were archived while you read; begin again"
            raise QkmsError("HISTORY_COMPACTED", why)
        if chain == CALLS:
            return call_page(self._folder, self._anchorer.read_start(), self._calls.head, after, wanted, limit)
        return mutation_page(self._folder, self._window(), after, wanted, limit)

    def _verify(self) -> list[Verdict]:
        """Verifies again if files were archived meanwhile: they would count as missing."""
        while True:
            oldest = [segments(self._folder, chain)[:1] for chain in (MUTATIONS, CALLS)]
            verdicts = self._verify_once()
            if oldest == [segments(self._folder, chain)[:1] for chain in (MUTATIONS, CALLS)]:
                return verdicts

    def _find_key_id(self, registered: list[AuditKeyRecord]) -> str:
        """The id of the present audit key. A node that cannot open it takes the one that it registered last."""
        if self._anchorer.key is not None:
            return self._anchorer.key.public.key_id
        own = sorted((key.register_ms, key.key_id) for key in registered if key.node_id == self.node_id)
        return own[-1][1] if own else ""

    def _verify_once(self) -> list[Verdict]:
        with self._store.view() as state:
            records = list(state.audit_keys.values())
            anchors = [signed(anchor) for anchor in state.anchors.values() if anchor.node_id == self.node_id]
        keys = {key.key_id: AuditPublicKey(key.ed25519_public, key.mldsa65_public) for key in records}
        # Chains that were lost or moved aside have anchors under other keys, which went with them.
        own = self._find_key_id(records)
        anchors = [anchor for anchor in anchors if anchor.key_id == own]
        cluster = self._config.cluster.id
        return [
            verify_mutations(self._folder, self._window()),
            verify_calls(self._folder, cluster, self._anchorer.read_start(), self._calls.head, keys, anchors),
        ]
