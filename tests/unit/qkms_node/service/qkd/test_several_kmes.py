"""Sites with several KMEs or with prefetched keys: each KME is monitored separately, the serving one shown."""

import asyncio
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from basics.eventually import eventually
from qkd_rigs.learnt_links import learnt_links as learnt_links
from qkd_rigs.monitored_link import OLD, Store
from qkms_node.api.convert import link_messages
from qkms_node.config.qkd import AlarmsSection
from qkms_node.config.sections import SealSection
from qkms_node.ledger.roots.records import AlarmKind, AlarmSeverity
from qkms_node.service.qkd.link_policy import LinkPolicy
from qkms_node.service.qkd.links import Links
from qkms_node.service.qkd.monitoring.findings import Thresholds
from qkms_node.service.qkd.monitoring.monitor import LinkMonitor, collect_metrics
from qkms_node.service.qkd.prefetch_key import PrefetchUnlocker
from qkms_node.service.root_store.roots import RootStore
from qkms_node.service.root_store.seals.factory import SealFactory
from qkms_qkd.admission import AdmissionRules
from qkms_qkd.errors import LinkError
from qkms_qkd.link import Link, LinkStatus, QkdKey
from qkms_qkd.links.draw_policy import DrawPolicy
from qkms_qkd.links.failover import FailoverLink, KmeLink
from qkms_qkd.prefetch.link import PrefetchLink, Watermarks
from qkms_qkd.prefetch.rows import LinkId
from qkms_qkd.prefetch.store import PrefetchStore

PLACE = LinkId("a", "me", "peer")


class Kme(Store):
    """A KME's store for the link to the peer that counts requests and may be unavailable."""

    def __init__(self, qber: float) -> None:
        super().__init__()
        self.qber = qber
        self.distilled = [OLD - i for i in range(50)]
        self.asked = 0
        self.away = False
        self.fresh = False

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        if self.fresh:
            self.distilled = [time.time() + i / 1e6 for i in range(number)]
        return await super().draw(number, size_bits)

    async def status(self) -> LinkStatus:
        self.asked += 1
        if self.away:
            raise LinkError("-", "KME_UNREACHABLE", "is away")
        return await super().status()


class Site:
    """A node with KMEs `a` (preferred) and `b` to one peer, over fibres of different quality."""

    def __init__(self) -> None:
        self.kmes = {"a": Kme(0.02), "b": Kme(0.05)}
        self.monitor = LinkMonitor(Thresholds(AlarmsSection(raise_after=1, clear_after=2), 0.11, 0), kme_id="a")
        self.links = Links("a", {}, AdmissionRules(), 60, self._make, monitor=self.monitor)
        self.links.follow("me", {"node-2": "peer"})

    def _make(self, local: str, peer: str, oversight: DrawPolicy) -> Link:
        parts = [KmeLink(name, i, kme) for i, (name, kme) in enumerate(self.kmes.items())]
        return FailoverLink(parts, oversight, 0.0)

    async def poll(self, times: int = 1) -> str:
        """Polls this many times; returns the serving KME."""
        for _ in range(times):
            await self.links.poll()
        return self.monitor.serving["node-2"]

    async def draw(self) -> str:
        return (await self.links.draw("node-2", lambda _: False))[0]

    def reported(self) -> set[tuple[str, AlarmKind, AlarmSeverity]]:
        return {(alarm.kme, alarm.kind, alarm.severity) for alarm in self.monitor.raised_in_use}


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    one = Site()
    assert await one.poll(6) == "a"
    yield one
    await one.links.close()


async def test_each_kme_has_its_own_baseline(site: Site) -> None:
    site.kmes["a"].away = True
    assert await site.poll(4) == "b"
    assert [(alarm.kme, alarm.kind) for alarm in site.monitor.raised] == [("a", AlarmKind.KME_UNREACHABLE)]
    assert site.reported() == set(), "keys are still available, so nothing is reported to the cluster"
    assert site.links.usable("node-2")
    await site.draw()
    assert len(site.kmes["b"].distilled) == 49
    assert (site.links.view("node-2").kme, site.links.view("node-2").drawn) == ("b", 1)
    site.kmes["a"].away = False
    assert await site.poll() == "a"


async def test_an_eavesdropper_on_one_fibre_makes_the_node_use_the_other(site: Site) -> None:
    site.kmes["a"].qber = 0.04
    assert await site.poll() == "b"
    listened_s = time.time()
    status = site.links.last_statuses["node-2"].status
    assert status is not None
    assert "QBER_RISE" in status.kmes[0].problem
    await site.draw()
    assert len(site.kmes["a"].distilled) == 50
    site.kmes["a"].qber = 0.02
    assert await site.poll() == "b", "one sample does not clear it"
    assert await site.poll() == "a"
    # Keys distilled meanwhile on that fibre are suspect, but not those of the other one.
    assert site.monitor.view("node-2", "a").is_suspect(listened_s, listened_s)
    assert not site.monitor.view("node-2", "b").is_suspect(listened_s, listened_s)
    # A prefetched key may be older than reported.
    policy = LinkPolicy("node-2", AdmissionRules(), site.monitor, "a")
    now_s = time.time()
    key = QkdKey("k", bytes(32), 0.0, kme="a", prefetched=True)
    policy.admitted(key, now_s, lambda _: False)
    with pytest.raises(LinkError, match="KEY_SUSPECT"):
        policy.admitted(replace(key, age_slack_s=now_s - listened_s), now_s, lambda _: False)


async def test_when_no_kme_serves_each_reason_is_given_and_the_cluster_is_informed(site: Site) -> None:
    site.kmes["a"].away = True
    site.kmes["b"].qber = 0.12
    assert await site.poll() == ""
    assert not site.links.usable("node-2")
    assert "over the limit" in site.links.problem("node-2")
    assert "is away" in site.links.problem("node-2")
    with pytest.raises(LinkError, match=r"over the limit.*is away.*QBER_TOO_HIGH"):
        await site.draw()
    assert ("a", AlarmKind.KME_UNREACHABLE, AlarmSeverity.MAJOR) in site.reported()
    assert ("b", AlarmKind.QBER_HIGH, AlarmSeverity.CRITICAL) in site.reported()
    site.kmes["b"].away = True
    assert await site.poll() == ""
    with pytest.raises(LinkError, match="none of them responds"):
        await site.draw()


async def test_metrics_and_listing_show_the_serving_kme(site: Site) -> None:
    site.kmes["a"].away = True
    await site.poll()
    assert {figures.kme: figures.gauges["serves"] for figures in collect_metrics(site.monitor)} == {
        "a": False,
        "b": True,
    }
    seen = site.links.last_statuses["node-2"]
    view = site.links.view("node-2")
    link = link_messages.link("node-2", "me", "peer", seen, "", view, site.monitor.raised)
    assert [(kme.kme_id, kme.priority, kme.serves) for kme in link.kmes] == [("a", 0, False), ("b", 1, True)]
    assert "is away" in link.kmes[0].error
    assert (link.qber, link.kmes[1].qber, link.alarms[0].kme_id) == (0.05, 0.05, "a")
    site.links.follow("me", {})
    assert collect_metrics(site.monitor) == []
    assert site.monitor.raised == []


class PrefetchingNode:
    """A node with one KME that prefetches keys."""

    def __init__(self, folder: Path) -> None:
        self.kme = Kme(0.033)
        self.store = PrefetchStore(folder)
        alarms = AlarmsSection(qber_baseline=0.033, clear_after=1)
        self.monitor = LinkMonitor(Thresholds(alarms, 0.11, 0), kme_id="a")
        self.links = Links("a", {}, AdmissionRules(), 60, self._make, monitor=self.monitor, prefetched=self.store)
        self.links.follow("me", {"node-2": "peer"})

    def _make(self, local: str, peer: str, oversight: DrawPolicy) -> Link:
        return PrefetchLink(self.kme, PLACE, self.store, Watermarks(2, 4, 3600), oversight)

    async def filled(self) -> None:
        """Polls until four keys are in stock."""

        async def four() -> bool:
            await self.links.poll()
            status = self.links.last_statuses["node-2"].status
            return status is not None and status.prefetched == 4

        await eventually(four)


@pytest.fixture
async def prefetching(tmp_path: Path) -> AsyncIterator[PrefetchingNode]:
    one = PrefetchingNode(tmp_path / "prefetch")
    await one.links.poll()  # lets the initial poll of a new link finish first
    await one.store.unlock(bytes(32))
    yield one
    await one.links.close()


async def test_a_prefetched_key_is_used_without_asking_the_kme(prefetching: PrefetchingNode) -> None:
    await prefetching.filled()
    view = prefetching.monitor.view("node-2")
    assert view.drawn == 4, "they left the KME's store when they were prefetched"
    asked = prefetching.kme.asked
    await prefetching.links.draw("node-2", lambda _: False)
    assert (prefetching.kme.asked, view.drawn) == (asked, 4)
    prefetching.kme.away = True
    await prefetching.links.poll()
    assert prefetching.links.usable("node-2")
    await prefetching.links.draw("node-2", lambda _: False)
    await prefetching.links.poll()
    assert [alarm.kind for alarm in prefetching.monitor.raised] == [AlarmKind.KME_UNREACHABLE]
    seen = prefetching.links.last_statuses["node-2"]
    link = link_messages.link("node-2", "me", "peer", seen, "", view, ())
    assert link.prefetched_key_count == 2
    assert "2 prefetched keys are left" in link.error


async def test_keys_prefetched_during_an_attack_are_discarded(prefetching: PrefetchingNode) -> None:
    # The attack begins right after a normal sample, and the node draws keys distilled during it.
    prefetching.kme.fresh = True
    await prefetching.links.poll()

    async def four() -> bool:
        return await prefetching.store.count(PLACE, 256, 3600) == 4

    await eventually(four)
    prefetching.kme.fresh = False
    prefetching.kme.distilled = [OLD - i for i in range(50)]
    prefetching.kme.qber = 0.057
    await prefetching.links.poll()
    with pytest.raises(LinkError, match="QBER_TOO_HIGH"):
        await prefetching.links.draw("node-2", lambda _: False)
    prefetching.kme.qber = 0.033
    await prefetching.links.poll()
    assert (await prefetching.links.draw("node-2", lambda _: False))[0] == f"k-{OLD}"
    assert prefetching.monitor.view("node-2").discarded["KEY_SUSPECT"] == 4
    assert len(prefetching.kme.distilled) >= 40, "they are checked one by one, because the next may be good"


async def test_the_prefetch_store_is_unlocked_while_the_node_is_unsealed(tmp_path: Path) -> None:
    section = SealSection(mode="keyfile", key_file=tmp_path / "seal.key")
    roots = RootStore(tmp_path, SealFactory(section, "test", "node-1"), "test", "node-1")
    store = PrefetchStore(tmp_path / "prefetch")
    unlocking = PrefetchUnlocker(store, tmp_path, roots)
    roots.on_seal = unlocking.lock
    running = asyncio.create_task(unlocking.run())
    await settled(store, locked=False)
    key = (tmp_path / "prefetch" / "key.sealed").read_bytes()
    roots.seal()
    assert store.locked, "at once"
    await roots.unseal(b"")
    await settled(store, locked=False)
    assert (tmp_path / "prefetch" / "key.sealed").read_bytes() == key
    roots.seal()
    (tmp_path / "seal.key").unlink()
    (tmp_path / "roots.sealed").unlink()
    await roots.unseal(b"")
    await settled(store, locked=False)
    assert (tmp_path / "prefetch" / "key.sealed").read_bytes() != key, "another seal has another key"
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await store.close()


async def settled(store: PrefetchStore, *, locked: bool) -> None:
    async def so() -> bool:
        return store.locked is locked

    await eventually(so)
