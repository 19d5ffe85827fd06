"""Watches keys: delivers events in order of revision, starting from a resume token.

A token names the revision up to which everything was delivered. It is opaque to clients and valid at any node.
Events come from the replicated ledger, so a watch can resume at another node without a gap. Each event is
delivered at least once.

There are no queues: each watcher has a position in the one list of events. A slow watcher holds one delivery and
delays nobody. When the list has moved past its position, the watch ends with HISTORY_COMPACTED. Watchers with the
same principal, filter and position share one delivery. Between deliveries they sleep (`idle_watches`).

A watch whose position is in an earlier history gets an event for each key instead, and continues.
"""

import asyncio
import base64
import struct
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass

from qkms.base64_text import decode_url_safe
from qkms_node.access.guard import Guard
from qkms_node.errors import InvalidField, QkmsError
from qkms_node.ledger.keys.internal import INTERNAL
from qkms_node.ledger.records import EventRecord, EventType
from qkms_node.service.access.authorization import admit
from qkms_node.service.keys.idle_watches import IdleWatches
from qkms_node.service.keys.listing import KeyFilter, scan
from qkms_node.service.ledger.freshness import LINEARIZABLE, STALE_OK, Consistency, Freshness, Level
from qkms_node.service.ledger.store import LedgerStore

BOOKMARK_S = 5.0
MAX_BATCH = 500
MAX_SHARED = 1_024
OF_ROOTS = frozenset(
    {
        EventType.ROOT_ACTIVATED,
        EventType.QKD_FELL_BACK,
        EventType.QKD_RESUMED,
        EventType.ROOT_REFUSED,
        EventType.ROOT_RELAYED,
        EventType.ROOT_QBER_RAISED,
    }
)
OF_LINKS = frozenset({EventType.LINK_ALARM_RAISED, EventType.LINK_ALARM_CLEARED})
_TOKEN = struct.Struct(">2sQ")
_MARK = b"w1"

_Position = tuple[str, str, int]


@dataclass(frozen=True, eq=False)
class Delivery:
    """Events (none in a bookmark), and the token to resume after `complete`, the last revision covered."""

    events: tuple[EventRecord, ...]
    resume_token: str
    complete: int


class _EarlierHistory(Exception):
    """A position is from before the current history."""


def token(revision: int) -> str:
    """Encodes the token that resumes after `revision`."""
    return base64.urlsafe_b64encode(_TOKEN.pack(_MARK, revision)).decode()


def revision_of(resume_token: str) -> int:
    """The inverse of `token`. Raises InvalidField."""
    try:
        mark, revision = _TOKEN.unpack(decode_url_safe(resume_token))
    except (struct.error, ValueError) as error:
        raise InvalidField("resume_token", "is not a token from a watch") from error
    if mark != _MARK:
        raise InvalidField("resume_token", "is not a token from a watch")
    return int(revision)


class Watch:
    """Streams events to watchers."""

    # A watch follows this node's ledger, which may lag; events still arrive completely and in order.
    consistency = STALE_OK

    def __init__(self, guard: Guard, store: LedgerStore, freshness: Freshness) -> None:
        self._guard = guard
        self._store = store
        self._freshness = freshness
        self._closing = False
        self._shared: dict[_Position, Delivery] = {}
        self._shared_at = -1
        self._idle = IdleWatches(store, self._visible)

    def close(self) -> None:
        """Ends every watch with SHUTTING_DOWN, so that clients resume at another node immediately."""
        self._closing = True
        self._idle.wake_all()

    async def watch(self, principal: str, key_id: str, resume_token: str) -> AsyncIterator[Delivery]:
        """Yields deliveries forever. Raises QkmsError, such as HISTORY_COMPACTED."""
        if resume_token:
            after = revision_of(resume_token)
            # Wait before authorizing. Otherwise a cluster that waits for its restore would deny the watch, and the
            # client would take that as final.
            await self._freshness.ensure(Consistency(Level.AT_LEAST, after))
            self._guard.require(principal, "keys.watch", key_id)
        else:
            await admit(self._guard, self._freshness, LINEARIZABLE, principal, "keys.watch", key_id)
            after = self._store.revision
            yield Delivery((), token(after), after)
        sent_s = time.monotonic()
        while not self._closing:
            try:
                delivery, after = self._after(principal, key_id, after)
            except _EarlierHistory:
                async for delivery in self._resynchronize(principal, key_id, after):
                    yield delivery
                after = delivery.complete
                continue
            if delivery.events or time.monotonic() - sent_s >= BOOKMARK_S:
                yield delivery
            else:
                after = await self._idle.sleep(principal, key_id, after, sent_s + BOOKMARK_S - time.monotonic())
                continue
            sent_s = time.monotonic()
        raise QkmsError("SHUTTING_DOWN", "this node is stopping; resume the watch at another node", 0.1)

    async def _resynchronize(self, principal: str, key_id: str, after: int) -> AsyncIterator[Delivery]:
        """Yields HISTORY_STARTED and the watched keys. Only the last delivery moves the position."""
        with self._store.view() as state:
            revision = state.revision
            now_ms = state.time_ms
            history = state.history
            named = state.keys.get(key_id)
        assert history is not None
        name = f"histories/{history.history_id}"
        events = [EventRecord(history.history_id, EventType.HISTORY_STARTED, name, 0, 0, history.start_ms)]
        if key_id and self._guard.allows(principal, "keys.watch", key_id):
            kind = EventType.KEY_UPDATED if named else EventType.KEY_DELETED
            events.append(EventRecord(revision, kind, f"keys/{key_id}", 0, 0, now_ms))
        last = ""
        while not key_id:
            with self._store.view() as state:
                page = scan(state, KeyFilter(), last, MAX_BATCH)
            events += (
                EventRecord(revision, EventType.KEY_UPDATED, f"keys/{key.key_id}", 0, 0, now_ms)
                for key in page.keys
                if self._guard.allows(principal, "keys.watch", key.key_id, creator=key.creator or "")
            )
            if not (last := page.after):
                break
            if events:
                yield Delivery(tuple(events), token(after), after)
            events = []
            await asyncio.sleep(0)
        yield Delivery(tuple(events), token(revision), revision)

    def _after(self, principal: str, key_id: str, after: int) -> tuple[Delivery, int]:
        """Returns what a caller may see after a revision, and the revision up to which that is complete."""
        revision = self._store.revision
        if revision != self._shared_at:
            # Permissions and events change only with the ledger.
            self._shared = {}
            self._shared_at = revision
        position = (principal, key_id, after)
        known = self._shared.get(position)
        if known is None:
            events, complete = self._since(after)
            visible = tuple(e for e in events if self._visible(principal, key_id, e))
            complete = max(after, complete)
            known = Delivery(visible, token(complete), complete)
            if complete <= revision and len(self._shared) < MAX_SHARED:
                self._shared[position] = known
        return known, known.complete

    def _since(self, after: int) -> tuple[list[EventRecord], int]:
        """Returns the events after a revision, and the revision up to which they are complete."""
        with self._store.view() as state:
            if after + 1 < state.first_event:
                if after < max(state.histories, default=0):
                    raise _EarlierHistory
                raise QkmsError(
                    "HISTORY_COMPACTED",
                    f"events up to revision {state.first_event - 1} are no longer kept; list, then watch again",
                    oldest_revision=state.first_event,
                )
            events: list[EventRecord] = []
            for event in reversed(state.events):
                if event.revision <= after:
                    break
                events.append(event)
            events.reverse()
            complete = state.revision
        if len(events) > MAX_BATCH:
            # Never split one revision: the token could not tell the parts apart.
            cut = events[MAX_BATCH].revision
            events = [e for e in events if e.revision <= cut]
            complete = cut
        return events, complete

    def _visible(self, principal: str, key_id: str, event: EventRecord) -> bool:
        if event.type in OF_ROOTS:
            return not key_id
        if event.type in OF_LINKS:
            return not key_id and self._guard.allows(principal, "links.list")
        if event.type is EventType.MEMBER_CHANGED:
            return not key_id and self._guard.allows(principal, "cluster.status")
        name = event.name.removeprefix("keys/")
        if (key_id and name != key_id) or name in INTERNAL:
            return False
        return self._guard.allows(principal, "keys.watch", name, creator=event.creator or "")
