"""A watch sleeps through the changes that it would not send, and misses none of the others."""

import asyncio
import time

import pytest

from qkms_node.ledger import state as ledger
from qkms_node.ledger.records import EventType
from qkms_node.service.keys.idle_watches import WAKES_PER_TURN, IdleWatches
from qkms_node.service.ledger.store import LedgerStore

FOREVER_S = 3_600


class Rig:
    """Alice may see every key, and Bob only his own."""

    def __init__(self):
        self.store = LedgerStore(asyncio.get_running_loop())
        self.idle = IdleWatches(
            self.store, lambda principal, _, event: principal == "alice" or "bob" in event.name
        )

    async def sleep(self, principal, key_id, timeout_s=FOREVER_S):
        until_s = time.monotonic() + timeout_s
        task = asyncio.create_task(self.idle.sleep(principal, key_id, self.store.revision, until_s))
        await asyncio.sleep(0)
        return task

    def change(self, key_id):
        with self.store.view() as state:
            state.emit(EventType.KEY_UPDATED, f"keys/{key_id}")
            state.revision += 1
        self.store.wake()


@pytest.fixture
async def rig():
    return Rig()


async def settle():
    for _ in range(10):
        await asyncio.sleep(0)


async def test_a_change_wakes_only_the_watches_that_may_see_it(rig):
    filters = [("alice", ""), ("alice", "cards"), ("alice", "bob"), ("bob", ""), ("bob", "cards")]
    sleeping = [await rig.sleep(*each) for each in filters]
    rig.change("cards")
    await settle()
    assert [each.done() for each in sleeping] == [True, True, False, False, False]
    rig.change("bob")
    await settle()
    assert not sleeping[-1].done()
    rig.idle.wake_all()
    assert await asyncio.gather(*sleeping) == [0, 0, 1, 1, 2]
    assert not rig.idle._groups


async def test_a_sleeping_watch_keeps_up_with_a_short_history_and_is_woken_by_a_gap(rig, monkeypatch):
    monkeypatch.setattr(ledger, "EVENT_HISTORY", 2)
    sleeping = await rig.sleep("alice", "cards")
    for _ in range(5):
        rig.change("other")
        await settle()
    assert not sleeping.done()
    for key_id in ("cards", "other", "other"):
        rig.change(key_id)
    assert await sleeping == 5


async def test_a_change_is_not_skipped_if_it_meets_the_timeout_or_precedes_the_sleep(rig):
    sleeping = await rig.sleep("alice", "cards", timeout_s=0)
    rig.change("cards")
    assert await sleeping == 0
    assert await rig.idle.sleep("alice", "cards", 0, FOREVER_S) == 0


async def test_other_work_runs_while_many_watches_are_woken(rig):
    cancelled, *sleeping = [await rig.sleep("alice", "cards") for _ in range(20 * WAKES_PER_TURN)]
    rig.change("cards")
    await asyncio.sleep(0)
    cancelled.cancel()
    await sleeping[0]
    assert not sleeping[-1].done()
    assert set(await asyncio.gather(*sleeping)) == {0}


async def test_a_cancelled_watch_leaves_nothing_behind(rig):
    (await rig.sleep("alice", "cards")).cancel()
    await settle()
    assert not rig.idle._groups
