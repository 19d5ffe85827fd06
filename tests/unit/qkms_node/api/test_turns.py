"""Principals share the event loop by the time that their work takes. The clock here moves only by that work."""

import asyncio
from types import SimpleNamespace

import pytest

from basics.leftovers import collector_off, list_garbage
from qkms_node.api import turns as module
from qkms_node.api.turns import Turns

FLOODER = ("flooder", "large")
OTHER = ("other", "large")


class Loop:
    """Work in units of one turn. `order` has the name of each step."""

    def __init__(self):
        self.turns = Turns()
        self.now = 0.0
        self.order = []

    async def work(self, name, *steps):
        for cost in steps:
            self.order.append(name)
            self.now += cost
            await asyncio.sleep(0)
        return name

    def start(self, account, coroutine, **options):
        async def run():
            return await self.turns.run(account, coroutine, **options)

        return asyncio.create_task(run())


@pytest.fixture
async def loop(monkeypatch):
    loop = Loop()
    monkeypatch.setattr(module, "TURN_S", 1.0)
    monkeypatch.setattr(module, "time", SimpleNamespace(perf_counter=lambda: loop.now))
    yield loop
    assert not loop.turns._queues


@pytest.mark.parametrize("account", [OTHER, ("flooder", "small")])
async def test_long_steps_sit_out_their_turns(loop, account):
    flood = [loop.start(FLOODER, loop.work("flood", 10)) for _ in range(64)]
    await loop.start(account, loop.work("other", *[0] * 8))
    assert loop.order.count("flood") == 1
    assert await asyncio.gather(*flood) == ["flood"] * 64


async def test_accounts_get_equal_time(loop):
    flood = [loop.start(FLOODER, loop.work("flood", 4)) for _ in range(64)]
    await asyncio.gather(*[loop.start(OTHER, loop.work("other", 0.5)) for _ in range(200)])
    assert 20 <= loop.order.count("flood") <= 30
    await asyncio.gather(*flood)


async def test_earlier_work_at_an_idle_node_cuts_no_turn_short(loop):
    async def work():
        loop.now += 0.6
        return loop.turns.is_over()

    for _ in range(5):
        assert not await loop.start(OTHER, work())


async def test_waiting_work_runs_in_order_of_arrival(loop):
    tasks = [loop.start(FLOODER, loop.work(number, 3)) for number in range(20)]
    await asyncio.gather(*tasks, loop.start(FLOODER, loop.work("continued", 3, 3), first=True))
    assert loop.order == [0, "continued", "continued", *range(1, 20)]


async def test_nested_runs_are_charged_once(loop):
    async def outer():
        return await loop.turns.run(OTHER, loop.work("inner", 100))

    task = loop.start(FLOODER, outer())
    await asyncio.sleep(0)
    assert (loop.turns.is_free(FLOODER), loop.turns.is_free(OTHER)) == (False, True)
    assert await task == "inner"


async def test_cancellation_reaches_a_waiting_coroutine_at_once(loop):
    async def hold():
        try:
            await loop.work("held", 1e9, 0)
        finally:
            loop.order.append("cleaned up")

    tasks = [loop.start(FLOODER, hold()), loop.start(FLOODER, loop.work("never begun", 0))]
    await loop.start(OTHER, loop.work("other", 0, 0))
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    assert all(task.cancelled() for task in tasks)
    assert loop.order == ["held", "other", "other", "cleaned up"]


@pytest.mark.slow
async def test_a_failed_future_reaches_the_coroutine_and_leaves_no_cycle(loop):
    def fail_soon():
        future = asyncio.get_running_loop().create_future()
        future.get_loop().call_soon(future.set_exception, ValueError())
        return future

    async def recover():
        try:
            await fail_soon()
        except ValueError:
            return "recovered"

    with collector_off():
        assert await loop.start(FLOODER, recover()) == "recovered"
        assert not list_garbage()
