"""Anchors this node's calls in the ledger.

The loop `run` registers the node's audit key. In each period with calls, it signs the head of the call chain and
anchors it. If the chain no longer reaches its last anchor, the node reports that and adds no further anchor.
"""

import asyncio
import time
import uuid
from operator import attrgetter

import structlog

from qkms.audit import Head, SignedHead, calls_genesis
from qkms.fs import lookup
from qkms_node.audit.archive import read_chain_start
from qkms_node.audit.call_log import CallLog
from qkms_node.audit.segments import lines_after
from qkms_node.audit.spool import Spool
from qkms_node.config.node import Config
from qkms_node.errors import QkmsError
from qkms_node.ledger.access.audit import last_anchor
from qkms_node.ledger.access.records import AnchorRecord
from qkms_node.ledger.commands import AnchorAudit, Outcome, RegisterAuditKey, Request
from qkms_node.ledger.sites.topology import get_declaration
from qkms_node.pki.csr import node_uri
from qkms_node.service.audit.audit_key import FILE_NAME, AuditKey, load_audit_key
from qkms_node.service.audit.reader import CALLS
from qkms_node.service.ledger.freshness import LINEARIZABLE, Freshness
from qkms_node.service.ledger.proposer import Proposer, make_request
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.seal import SealError

log = structlog.get_logger(__name__)

FOLDER = "audit"
RETRY_S = 1.0


class Anchorer:
    """Signs the head of this node's chain of calls, and stores it in the ledger as an anchor.

    The attribute `key` is the audit key; it is None until the key has been loaded.
    """

    def __init__(
        self,
        config: Config,
        store: LedgerStore,
        roots: RootStore,
        proposer: Proposer,
        freshness: Freshness,
        calls: CallLog,
        spool: Spool,
    ) -> None:
        self._config = config
        self._principal = node_uri(config.tls.trust_domain, config.node.id)
        self._store = store
        self._roots = roots
        self._proposer = proposer
        self._freshness = freshness
        self._calls = calls
        self._spool = spool
        self._folder = config.node.data_dir / FOLDER
        self.key: AuditKey | None = None
        self._loading_key = asyncio.Lock()
        self._problem = ""
        self._compared = False
        self._begun_ms = 0
        self._is_reached: dict[Head, bool] = {}

    @property
    def node_id(self) -> str:
        """Id of this node."""
        return self._config.node.id

    @property
    def failure(self) -> str:
        """The current audit failure of this node; empty: none."""
        return self._calls.failure or self._calls.full or self._spool.failure or self._problem

    @property
    def refuses(self) -> bool:
        """Whether calls are refused because the audit fails."""
        return bool(self._calls.failure or self._calls.full) and self._config.audit.on_failure == "refuse"

    async def run(self) -> None:
        """Registers the audit key, anchors calls, and retries what failed, forever."""
        anchor_s = self._config.audit.anchor_every_ms / 1000
        loop = asyncio.get_running_loop()
        due = loop.time() + anchor_s
        while True:
            try:
                self._restart_spool()
                await self._register()
                await self._compare_with_last_anchor()
                with self._store.view() as state:  # the ledger has caught up for that comparison
                    self._spool.compare(state)
                if loop.time() >= due:
                    due = loop.time() + anchor_s
                    await self._anchor_if_grown()
                self._problem = ""
            except QkmsError as error:
                # Without a quorum there can be no anchors; that needs no separate alarm.
                if error.code in ("AUDIT_BROKEN", "AUDIT_KEY_UNKNOWN") and error.message != self._problem:
                    self._problem = error.message
                    log.error("audit.not_anchored", code=error.code, reason=error.message)
            except SealError as error:
                self._problem = f"cannot encrypt or decrypt the audit key: {error}"
            except OSError as error:
                self._problem = f"cannot store the audit key, or read the audit files: {error.strerror}"
            await asyncio.sleep(min(RETRY_S, max(0.01, due - loop.time())))

    def _restart_spool(self) -> None:
        if self._spool.failure:
            with self._store.view():
                self._spool.start()

    async def _register(self) -> None:
        async with self._loading_key:  # two callers must not each create a key
            if self.key is None:
                self.key = await load_audit_key(self._folder, self._roots, self._config.cluster.id, self.node_id)
        public = self.key.public
        with self._store.view() as state:
            known = public.key_id in state.audit_keys
        if not known:
            command = RegisterAuditKey(self.node_id, public.key_id, public.ed25519, public.mldsa65)
            await self._proposer.execute(command)

    async def vouch(self) -> tuple[int, str]:
        """Returns since when the chain has all calls that this node has served, and why it may not even then.

        The time is 0 unless the node has had another chain, as before its disk was rolled back.
        """
        try:
            await self._compare_with_last_anchor()
        except (QkmsError, OSError) as error:
            return 0, f"it cannot confirm that its audit log is whole ({error})"
        return self._begun_ms, ""

    async def _compare_with_last_anchor(self) -> None:
        """Checks once after a start that the chain was not truncated before its last anchor."""
        if self._compared:
            return
        await self._freshness.ensure(LINEARIZABLE)
        anchors, others = await asyncio.to_thread(self.find_anchors)
        if others:
            with self._store.view() as state:
                keys = filter(None, (state.audit_keys.get(each.key_id) for each in anchors))
                self._begun_ms = min((each.register_ms for each in keys), default=int(time.time() * 1000))
        last = max(anchors, key=attrgetter("length"), default=None)
        if last is not None and not await asyncio.to_thread(self._reaches, Head(last.length, last.head)):
            raise QkmsError(
                "AUDIT_BROKEN",
                f"this node anchored {last.length} records of its calls, but its files lack them: they were "
                "truncated or replaced; keep the files, and move the audit folder aside to start a new chain",
                anchored=last.length,
            )
        self._compared = True

    def find_anchors(self) -> tuple[list[AnchorRecord], int]:
        """Returns the anchors of this chain of calls, and the number of this node's other anchors.

        A chain can outlive its audit key: in seal mode `peers`, each start creates a new one. But an earlier key
        may also have signed a chain that was moved aside or lost in a rebuild. The hashes tell the two apart. If
        this chain has a record that an earlier key anchored, then all anchors since that one are of this chain.
        An earlier key counts as neither if its anchors cover only archived records.

        It reads files, so call it in a thread. Raises OSError.
        """
        with self._store.view() as state:
            anchors = [each for each in state.anchors.values() if each.node_id == self.node_id]
            keys = [each for each in state.audit_keys.values() if each.node_id == self.node_id]
        current = "" if self.key is None else self.key.public.key_id
        # A node that has a key but cannot decrypt it assumes the one that it registered last.
        if not current and keys and lookup.exists(self._folder / FILE_NAME):
            current = max(keys, key=attrgetter("register_ms", "key_id")).key_id
        first = max(1, self.read_start().length)  # every chain matches an anchor of length 0
        own = [each for each in anchors if each.key_id == current]
        earlier = [each for each in anchors if each.key_id != current and each.length >= first]
        earlier.sort(key=attrgetter("revision"))
        tried: set[str] = set()
        for position, anchor in enumerate(earlier):
            if anchor.key_id not in tried and self._has_reached(Head(anchor.length, anchor.head)):
                return [*earlier[position:], *own], position
            tried.add(anchor.key_id)  # a chain that differs from one anchor also differs from the later ones
        return own, len(earlier)

    def _has_reached(self, head: Head) -> bool:
        """Like `_reaches`, but remembers the result, because each part of a verification asks again."""
        if head not in self._is_reached:
            self._is_reached[head] = self._reaches(head)
        return self._is_reached[head]

    def _reaches(self, last: Head) -> bool:
        """Whether the chain of calls still has the record that ends in this head. An archived record counts."""
        start = self.read_start()
        if last.length <= start.length:
            return last.length < start.length or last == start
        line = next(lines_after(self._folder, CALLS, last.length - 1), None)
        return line is not None and line.text.endswith(last.digest.hex().encode() + b'"}')

    async def _anchor_if_grown(self) -> None:
        assert self.key is not None
        with self._store.view() as state:
            last = last_anchor(state, self.key.public.key_id)
        head = self._calls.head
        if last is None or (head.length, head.digest) != (last.length, last.head):
            await self.anchor(make_own_request(self._principal, str(uuid.uuid4())))

    async def anchor(self, request: Request) -> Outcome:
        """Anchors the current head. Raises QkmsError, such as AUDIT_BROKEN.

        A witness may propose commands only in its own name, so it replaces the caller's request by its own. The
        caller then appears only in the witness's log of calls.
        """
        with self._store.view() as state:
            is_witness = self.node_id in get_declaration(state).witnesses
        if is_witness and request.principal != self._principal:
            identifier = uuid.uuid5(uuid.NAMESPACE_URL, f"{request.principal} {request.request_id}")
            request = make_own_request(self._principal, str(identifier))
        await self._register()
        await self._compare_with_last_anchor()
        assert self.key is not None
        signed = self.key.sign(self._calls.head)
        record = AnchorRecord(
            signed.node_id,
            signed.key_id,
            signed.head.length,
            signed.head.digest,
            signed.ed25519_signature,
            signed.mldsa65_signature,
        )
        return await self._proposer.execute(AnchorAudit(request, record))

    def read_start(self) -> Head:
        """Returns the head before the oldest call that is not archived. Raises OSError."""
        return read_chain_start(self._folder, Head(0, calls_genesis(self._config.cluster.id, self.node_id)))


def make_own_request(principal: str, request_id: str) -> Request:
    """The request with which a node anchors its calls by itself."""
    return make_request(request_id, principal, "anchor", request_id.encode())


def signed(anchor: AnchorRecord) -> SignedHead:
    """Converts an anchor of the ledger to the signed head it was made from."""
    return SignedHead(
        anchor.node_id,
        anchor.key_id,
        Head(anchor.length, anchor.head),
        anchor.ed25519_signature,
        anchor.mldsa65_signature,
    )
