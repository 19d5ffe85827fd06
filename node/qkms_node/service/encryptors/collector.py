"""Takes this node's QKD key for each fresh key from its KME, as soon as the draw is in the ledger.

Waiting until the slave asks would be simpler. But the slave asks only one node. The QKD keys of the others would
stay at the KME, where whoever later steals a node's folder could fetch them, and open the shares in its journal.
So every named node collects its key at once, holds it only in memory, and wipes it when the key is delivered or
expires.

A restarted node cannot know which keys it has collected before. Some devices raise an alarm at a request for a
spent key, so it asks for each earlier key only once, and not at all with `qkd.check_erasure = false`.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import takewhile

import structlog

from qkms_node.keys.secret import QkdSecret
from qkms_node.ledger.sessions.records import SaeKeyRecord, ShareRecord
from qkms_node.ledger.state import State
from qkms_node.service.encryptors.erasure import ErasureCheck
from qkms_node.service.ledger.store import LedgerStore
from qkms_node.service.qkd.links import Links
from qkms_node.service.root_epochs.voter import TRANSIENT
from qkms_node.service.root_store.roots import RootStore
from qkms_qkd.errors import NOT_ARRIVED, LinkError

log = structlog.get_logger(__name__)

SCAN_S = 10.0
"""The time between two looks at all fresh keys. In between, only changed ones are read."""
FIRST_RETRIES_S = (0.05, 0.1, 0.2, 0.4, 0.8, 1.0, 1.0, 1.0, 2.0, 4.0, 8.0, 16.0)
"""The pauses stay short during the five seconds for which an encryptor's request waits for a late key."""
LAST_RETRY_S = 30.0
AT_ONCE = 16
"""The limit of concurrent requests to the KME. Keys for which an encryptor waits have as many again."""
_RESTARTED = "it has restarted since the draw, and holds such keys only in memory"


@dataclass
class _Holding:
    """This node's QKD key for one fresh key, or its attempt to collect it.

    Attributes:
        record: The fresh key's record, as it was last read from the ledger.
        settled: Is set once no further attempt will follow.
        problem: Why `key` is None.
    """

    record: SaeKeyRecord
    settled: asyncio.Event
    task: asyncio.Task[None] | None = None
    key: QkdSecret | None = None
    problem: str = "its KME has not responded yet"
    kme: str | None = None
    """The KME that has delivered the key."""
    is_urgent: bool = False
    queued: asyncio.Timeout | None = None
    """Ends the wait for an ordinary slot, while there is such a wait."""

    def hurry(self) -> None:
        if self.queued is not None and not self.is_urgent:
            self.queued.reschedule(0)
        self.is_urgent = True

    def wipe(self, why: str) -> None:
        if self.key is not None:
            self.key.wipe()
            self.key = None
            self.problem = why


def find_share(record: SaeKeyRecord, node_id: str) -> ShareRecord | None:
    """The share of a fresh key for this node, if it has one."""
    return (
        next((share for share in record.fresh.shares if share.node_id == node_id), None) if record.fresh else None
    )


class Collector:
    """Collects and holds this node's QKD keys for fresh keys.

    Run it on every node that has links, whether or not the node serves encryptors now.
    """

    def __init__(
        self, node_id: str, store: LedgerStore, links: Links, roots: RootStore, erasure: ErasureCheck
    ) -> None:
        self.erasure = erasure
        self._node_id = node_id
        self._store = store
        self._links = links
        self._roots = roots
        self._holdings: dict[str, _Holding] = {}
        self._seen: dict[str, SaeKeyRecord] = {}
        self._table: object = None
        self._scan_s = 0.0
        self._start_ms = time.time_ns() // 1_000_000
        self._slots = asyncio.Semaphore(AT_ONCE)
        self._urgent_slots = asyncio.Semaphore(AT_ONCE)

    async def run(self) -> None:
        """Runs forever."""
        try:
            while True:
                self._follow_ledger()
                await self._store.wait_for(self._has_news, SCAN_S)
        finally:
            self.wipe()
            for holding in self._holdings.values():
                if holding.task is not None:
                    holding.task.cancel()
            self._holdings = {}
            self._table = None

    async def wait_for_key(self, record: SaeKeyRecord, timeout_s: float) -> QkdSecret | str:
        """Returns this node's QKD key for a fresh key that has a share for it, or why it has none."""
        self._follow_ledger()
        if (holding := self._holdings.get(record.key_id)) is None:
            return "the key has been erased"
        holding.hurry()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await holding.settled.wait()
        return holding.problem if holding.key is None else holding.key

    def is_collecting(self, key_id: str) -> bool:
        """Whether this node still tries to get its QKD key for a fresh key."""
        return key_id in self._holdings and not self._holdings[key_id].settled.is_set()

    def wipe(self) -> None:
        """Wipes every QKD key, because the node is sealed or stops."""
        for holding in self._holdings.values():
            holding.wipe("it was sealed since the draw")

    def _has_news(self, state: State) -> bool:
        newest = next(reversed(state.sae_keys.counts["fresh"]), "")
        return state.sae_keys.get(newest) != self._seen.get(newest) or self._identify(state) != self._table

    def _identify(self, state: State) -> object:
        """Returns a value that changes when the table of SAE keys is replaced as a whole.

        The order of the table then no longer shows which records are new, so all of them must be scanned.
        """
        return id(state), state.history_id

    def _follow_ledger(self) -> None:
        with self._store.view() as state:
            is_scan = self._identify(state) != self._table or time.monotonic() >= self._scan_s
            records = (state.sae_keys[key_id] for key_id in reversed(state.sae_keys.counts["fresh"]))
            changed = list(takewhile(lambda each: is_scan or each != self._seen.get(each.key_id), records))
            self._table = self._identify(state)
        if is_scan:
            self._seen = {}
            self._scan_s = time.monotonic() + SCAN_S
        self._seen |= {record.key_id: record for record in changed}
        gone = [key_id for key_id in self._holdings if key_id not in self._seen] if is_scan else []
        for key_id in gone:
            holding = self._holdings.pop(key_id)
            holding.wipe("the key has been erased")
            if holding.task is not None:
                holding.task.cancel()
        for record in sorted(changed, key=lambda each: not each.sealed):  # those that can be delivered first
            self._note(record)

    def _note(self, record: SaeKeyRecord) -> None:
        if (share := find_share(record, self._node_id)) is None or not record.fresh:
            return
        if (holding := self._holdings.get(record.key_id)) is None:
            holding = self._holdings[record.key_id] = _Holding(record, asyncio.Event())
            holding.task = asyncio.create_task(self._collect(holding, record.fresh.drawer, share.qkd_key_id))
        holding.record = record
        if not record.sealed:
            holding.wipe("the key has been erased")

    async def _collect(self, holding: _Holding, drawer: str, qkd_key_id: str) -> None:
        pauses_s = iter(FIRST_RETRIES_S)
        while await self._attempt(holding, drawer, qkd_key_id):  # noqa: ASYNC110
            await asyncio.sleep(next(pauses_s, LAST_RETRY_S))
        holding.settled.set()
        if holding.kme is not None:
            await self.erasure.check_if_due(drawer, holding.kme, qkd_key_id)

    @asynccontextmanager
    async def _take_slot(self, holding: _Holding) -> AsyncIterator[None]:
        """Lets an urgent key pass the queue, which has thousands of keys after a restart or a large draw."""
        slots = self._slots
        try:
            async with asyncio.timeout(0 if holding.is_urgent else None) as holding.queued:
                await slots.acquire()
        except TimeoutError:
            slots = self._urgent_slots
            await slots.acquire()
        finally:
            holding.queued = None
        try:
            yield
        finally:
            slots.release()

    async def _attempt(self, holding: _Holding, drawer: str, qkd_key_id: str) -> bool:
        """Returns whether to try again."""
        may_be_spent = holding.record.create_ms < self._start_ms
        if may_be_spent and not self.erasure.is_enabled:
            holding.problem = _RESTARTED
            return False
        if self._roots.sealed and holding.record.sealed:
            holding.problem = "it is sealed"
            return True
        try:
            async with self._take_slot(holding):
                if may_be_spent and not self._links.responds(drawer):
                    return True
                collected = await self._links.collect(drawer, qkd_key_id)
        except LinkError as error:
            is_first = holding.problem != str(error)
            holding.problem = str(error)
            if may_be_spent and error.code != "KME_UNREACHABLE":  # devices refuse a spent key with any status
                holding.problem = _RESTARTED
                return False
            if is_first and error.code not in NOT_ARRIVED:
                log.warning("northbound.share_not_collected", key_id=holding.record.key_id, reason=str(error))
            return error.code in TRANSIENT or error.code in NOT_ARRIVED
        holding.key = collected.secret
        holding.kme = collected.kme
        if self._roots.sealed or not holding.record.sealed:
            holding.wipe("it was sealed since the draw")
        return False
