"""A KME that reports no key count: keys are drawn without an alarm, unless a reserve is configured."""

import pytest

from qkd_rigs.monitored_link import OLD, Store
from qkms_node.config.qkd import AlarmsSection
from qkms_node.service.qkd.links import Links
from qkms_node.service.qkd.monitoring.findings import Thresholds
from qkms_node.service.qkd.monitoring.monitor import LinkMonitor
from qkms_qkd.admission import AdmissionRules
from qkms_qkd.errors import LinkError
from qkms_qkd.link import LinkStatus
from qkms_qkd.links.zero_count import ZeroCountLink


class CountsNothing(Store):
    async def status(self) -> LinkStatus:
        return LinkStatus("peer", "kme-1", "", 256, 0, 100, 1)


def links_to(kme: Store, min_store: int = 0) -> Links:
    monitor = LinkMonitor(Thresholds(AlarmsSection(raise_after=1), 0.11, min_store))
    return Links("kme-1", {"node-2": ZeroCountLink(kme)}, AdmissionRules(), 60, monitor=monitor)


async def test_keys_are_drawn_without_an_alarm() -> None:
    kme = CountsNothing()
    kme.distilled = [OLD, OLD + 1]
    links = links_to(kme)
    await links.poll()
    assert links.usable("node-2")
    for _ in range(2):
        assert (await links.draw("node-2")).key_id
        await links.poll()
        assert links.monitor.raised == []


async def test_an_empty_store_is_reported_as_exhausted() -> None:
    links = links_to(CountsNothing())
    await links.poll()
    with pytest.raises(LinkError, match="STORE_EXHAUSTED"):
        await links.draw("node-2")
    await links.poll()
    assert links.is_exhausted("node-2")
    assert [alarm.kind.name for alarm in links.monitor.raised] == ["STORE_LOW"]


async def test_with_a_reserve_the_reported_count_is_believed() -> None:
    kme = CountsNothing()
    kme.distilled = [OLD]
    links = links_to(kme, min_store=1)
    await links.poll()
    assert links.is_exhausted("node-2")
    with pytest.raises(LinkError, match="STORE_EXHAUSTED"):
        await links.draw("node-2")
