"""Supplies QKD keys for the traffic between nodes to the consensus engine, which runs on its own thread.

The node's event loop does the work and passes the result to the callback of the request.
`consensus.net.link_keys` decides when to ask for a key.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from qkms_node.consensus.net.peer_keys import NOT_YET, PeerKey
from qkms_node.keys.secret import QkdSecret
from qkms_node.service.qkd.links import Links
from qkms_qkd.errors import NOT_ARRIVED, LinkError


class LinkKeySource:
    """Draws and collects keys for `consensus.net.peer_keys.PeerKeys`. Create it on the node's event loop.

    A peer may require keys although this node's topology has no link to it. Then one of the two nodes has missed a
    change, and can learn of it only once they are connected. For that case, `open_demanded` opens a link for a
    single key.
    """

    def __init__(self, links: Links, open_demanded: Callable[[str], Links | None] = lambda _: None) -> None:
        self._loop = asyncio.get_running_loop()
        self._links = links
        self._open_demanded = open_demanded
        self._tasks: set[asyncio.Task[None]] = set()

    def draw(self, peer: str, done: Callable[[PeerKey | str], None], can_wait: bool = False) -> None:
        """Passes `done` a fresh key shared with `peer`, drawn as master, or an error message."""
        self._begin(self._draw(peer, done, can_wait))

    def collect(self, peer: str, key_id: str, done: Callable[[QkdSecret | str], None]) -> None:
        """Passes `done` the key that `peer` drew, or an error message."""
        self._begin(self._collect(peer, key_id, done))

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        def start() -> None:
            task = self._loop.create_task(work)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        try:
            self._loop.call_soon_threadsafe(start)
        except RuntimeError:  # the loop is closed: nobody needs keys any more
            work.close()

    @asynccontextmanager
    async def _use_links(self, peer: str) -> AsyncIterator[Links]:
        demanded = None if peer in self._links.peers else self._open_demanded(peer)
        try:
            yield demanded or self._links
        finally:
            if demanded is not None:
                await demanded.close()

    async def _draw(self, peer: str, done: Callable[[PeerKey | str], None], can_wait: bool) -> None:
        try:
            async with self._use_links(peer) as links:
                drawn = await links.draw(peer, for_root=False, can_wait=can_wait)
        except LinkError as error:
            done(str(error))
            return
        done(PeerKey(drawn.key_id, drawn.secret))

    async def _collect(self, peer: str, key_id: str, done: Callable[[QkdSecret | str], None]) -> None:
        try:
            async with self._use_links(peer) as links:
                collected = await links.collect(peer, key_id, for_root=False)
        except LinkError as error:
            done(f"{NOT_YET}{error}" if error.code in NOT_ARRIVED else str(error))
            return
        done(collected.secret)
