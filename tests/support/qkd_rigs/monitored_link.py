"""A monitored QKD link whose store and error rate a test sets."""

import asyncio
import time
from collections.abc import Sequence

import pytest

from qkms_node.config.qkd import AlarmsSection
from qkms_node.service.qkd.links import Links
from qkms_node.service.qkd.monitoring.findings import Thresholds
from qkms_node.service.qkd.monitoring.monitor import LinkMonitor
from qkms_qkd.admission import AdmissionRules
from qkms_qkd.errors import LinkError
from qkms_qkd.link import LinkStatus, QkdKey

# Distillation time, an hour ago, from before the first sample.
OLD = time.time() - 3600
# How long after an attack good keys are distilled. A KME reports ages, so a pause between a request and its answer
# widens the time in which a key may have been distilled.
LATER_S = 60.0


class Store:
    """A KME's store for one link, with the age and relays of each key, oldest first."""

    def __init__(self) -> None:
        self.qber = 0.033
        self.up = True
        self.distilled: list[float | None] = []
        self.relays: tuple[str, ...] = ()
        self.peer_sae = "peer"

    async def status(self) -> LinkStatus:
        return LinkStatus("peer", "kme-1", "kme-2", 256, len(self.distilled), 100, 128, qber=self.qber, up=self.up)

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        if len(self.distilled) < number:
            raise LinkError("kme-1", "STORE_EXHAUSTED", "has too few")
        taken, self.distilled = self.distilled[:number], self.distilled[number:]
        ages = [None if at is None else time.time() - at for at in taken]
        return [QkdKey(f"k-{at}", bytes(32), age, self.relays) for at, age in zip(taken, ages, strict=True)]

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        return await self.draw(1)

    async def close(self) -> None:
        pass


class MonitoredSite:
    """A node with one link whose baseline is known."""

    def __init__(self, min_store: int = 0, clear_after: int = 3, *, allow_relays: bool = False) -> None:
        self.store = Store()
        alarms = AlarmsSection(qber_baseline=0.033, clear_after=clear_after)
        self.monitor = LinkMonitor(Thresholds(alarms, 0.11, min_store), kme_id="kme-1")
        rules = AdmissionRules(allow_relays=allow_relays)
        self.links = Links("kme-1", {"peer": self.store}, rules, poll_s=60, monitor=self.monitor)

    async def draw(self) -> str:
        return (await self.links.draw("peer"))[0]

    async def attacked(self) -> float:
        """Simulates an attack that begins and ends; returns a time during it."""
        self.store.distilled = [OLD] * 50
        await self.links.poll()
        await asyncio.sleep(0.01)
        self.store.qber = 0.057
        came_s = time.time()
        await self.links.poll()
        assert not self.links.usable("peer")
        assert "QBER_RISE" in self.links.problem("peer")
        with pytest.raises(LinkError, match="QBER_TOO_HIGH"):
            await self.draw()
        self.store.qber = 0.033
        for _ in range(3):
            await self.links.poll()
        assert self.links.usable("peer")
        return came_s
