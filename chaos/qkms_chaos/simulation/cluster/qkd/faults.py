"""The faults of KMEs and fibres. Each holds within its block, and may overlap with any other.

After the block, KMEs need up to a heartbeat to find each other again, and a further one to refill their stores.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress

from qkms_chaos.simulation.cluster.qkd.plan import name_kme
from qkms_chaos.simulation.cluster.qkd.site import DEAD, EXHAUSTED, REDELIVER, Condition, Site
from qkms_chaos.simulation.cluster.qkd.wire import Wire
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_qkd.kme.faults import Faults

Fault = Callable[[str, random.Random], AbstractAsyncContextManager[None]]

AIM_S = 1.0
"""How long a crash waits for a moment at which keys are under way."""
_REQUEST_S = 0.02
_SETTLE_S = 0.005


class QkdFaults:
    """Injects faults at the site of a node. `sites`: by KME id."""

    def __init__(self, runtime: Runtime, wire: Wire, sites: Mapping[str, Site]) -> None:
        self._runtime = runtime
        self._wire = wire
        self._sites = sites
        self.by_name: Mapping[str, Fault] = {
            "kme-outage": self._isolate,
            "kme-crash": self._crash,
            "kme-lost-response": self._lose_responses,
            "kme-repeated-response": self._repeat_responses,
            "kme-empty": self._empty,
            "fibre-cut": self._cut_fibres,
        }

    def _isolate(self, node: str, rng: random.Random) -> AbstractAsyncContextManager[None]:
        site, how = self._sites[name_kme(node)], rng.choice(["unreachable", "silent"])
        parties = rng.choice([[node], [node, *site.peers]])
        return self.hold([(site, (how, other)) for other in parties])

    @asynccontextmanager
    async def _crash(self, node: str, rng: random.Random) -> AsyncIterator[None]:
        if rng.random() < 0.5:
            self._wire.key_requested.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(AIM_S):
                    await self._wire.key_requested.wait()
                await asyncio.sleep(rng.uniform(0, _REQUEST_S))
        async with self.hold([(self._sites[name_kme(node)], DEAD)]):
            yield

    def _lose_responses(self, node: str, rng: random.Random) -> AbstractAsyncContextManager[None]:
        site = self._sites[name_kme(node)]
        parties = rng.choice([[node], [node, *site.peers], site.peers])
        return self.hold([(site, ("lossy", other)) for other in parties])

    def _repeat_responses(self, node: str, _: random.Random) -> AbstractAsyncContextManager[None]:
        return self.hold([(self._sites[name_kme(node)], REDELIVER)])

    @asynccontextmanager
    async def _empty(self, node: str, rng: random.Random) -> AsyncIterator[None]:
        """The KME has no keys for its node. Half of the time its links also lose their stock, at both ends."""
        site = self._sites[name_kme(node)]
        if rng.random() < 0.5:
            site.discard_keys()
        async with self.hold([(site, EXHAUSTED)]):
            yield

    def _cut_fibres(self, node: str, rng: random.Random) -> AbstractAsyncContextManager[None]:
        """Cuts one fibre of the site, or all."""
        site = self._sites[name_kme(node)]
        peers = [rng.choice(site.peers)] if site.peers and rng.random() < 0.5 else site.peers
        near = [(site, ("cut", peer)) for peer in peers]
        return self.hold([*near, *((self._sites[peer], ("cut", site.name)) for peer in peers)])

    @asynccontextmanager
    async def disturb(self, one: Site, other: Site, faults: Faults) -> AsyncIterator[None]:
        """Puts an eavesdropper or a misalignment on a link. Blocks for the same link must not overlap."""
        one.link_faults[other.name] = other.link_faults[one.name] = faults
        async with self.hold([(one, ("disturbed", other.name)), (other, ("disturbed", one.name))]):
            yield

    @asynccontextmanager
    async def hold(self, conditions: Sequence[tuple[Site, Condition]]) -> AsyncIterator[None]:
        """Puts sites in these conditions during the block."""
        self._change(conditions, +1)
        try:
            await self._settle()
            yield
        finally:
            self._change(conditions, -1)
        await self._settle()

    def _change(self, conditions: Sequence[tuple[Site, Condition]], step: int) -> None:
        if self._runtime.loop.ending:
            return
        for site, condition in conditions:
            self._runtime.trace(site.name, "fault begins" if step > 0 else "fault ends", " ".join(condition))
            site.conditions[condition] += step
            site.update()

    async def _settle(self) -> None:
        while not all(site.is_settled for site in self._sites.values()):  # noqa: ASYNC110
            await asyncio.sleep(_SETTLE_S)
