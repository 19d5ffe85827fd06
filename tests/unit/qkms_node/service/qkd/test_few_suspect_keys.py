"""A store with fewer keys than one discard batch: good keys are still found."""

import time

from qkd_rigs.monitored_link import LATER_S, MonitoredSite


async def test_a_good_key_is_found_behind_a_few_suspect_ones() -> None:
    site = MonitoredSite()
    came_s = await site.attacked()
    fresh = time.time() + LATER_S
    site.store.distilled = [*[came_s] * 5, *[fresh] * 3]
    assert await site.draw() == f"k-{fresh}"
