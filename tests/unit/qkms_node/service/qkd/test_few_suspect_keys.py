"""A store with fewer keys than one discard batch: good keys are still found."""

import time

from tests.unit.qkms_node.service.qkd.test_link_keys import LATER_S, Site


async def test_a_good_key_is_found_behind_a_few_suspect_ones() -> None:
    site = Site()
    came_s = await site.attacked()
    fresh = time.time() + LATER_S
    site.store.distilled = [*[came_s] * 5, *[fresh] * 3]
    assert await site.draw() == f"k-{fresh}"
