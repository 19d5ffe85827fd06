"""Large tables are searched in parts, between which other calls are served, and not again at once."""

import asyncio
from collections.abc import Iterable

from qkms_node.ledger.state import State
from qkms_node.service.ledger.searching import FREE_S, SHARE, SMALL, Search
from qkms_node.service.ledger.store import LedgerStore


async def test_a_large_table_is_searched_in_parts_and_then_left_alone() -> None:
    store = LedgerStore(asyncio.get_running_loop())
    now = [100.0]
    search = Search(store, lambda: now[0], lambda: now[0])
    parts: list[int] = []

    def visit(state: State, keys: Iterable[str]) -> list[str]:
        found = list(keys)
        parts.append(len(found))
        now[0] += FREE_S
        return found

    names = {f"k{number}" for number in range(SMALL + 1)}
    with store.view() as state:
        state.rotation_due.update(dict.fromkeys(names, 1))
    served = 0

    async def others() -> None:
        nonlocal served
        while True:
            served += 1
            await asyncio.sleep(0)

    busy = asyncio.create_task(others())
    assert set(await search.run(lambda state: state.rotation_due, visit, 10_000)) == names
    busy.cancel()
    assert len(parts) > 10
    assert served >= len(parts)
    assert search.rests
    now[0] += len(parts) * FREE_S / SHARE
    assert not search.rests

    parts.clear()
    assert len(await search.run(lambda state: state.rotation_due, visit, 5)) == 5
    assert len(parts) == 1


async def test_a_small_table_is_searched_at_once_and_again_at_once() -> None:
    store = LedgerStore(asyncio.get_running_loop())
    now = [0.0]
    search = Search(store, lambda: now[0], lambda: 0.0)
    with store.view() as state:
        state.rotation_due["k"] = 1

    def visit(_: State, keys: Iterable[str]) -> list[str]:
        now[0] += 5  # the process stands still
        return list(keys)

    for _ in range(2):
        assert await search.run(lambda state: state.rotation_due, visit, 10) == ["k"]
        assert not search.rests
