"""KMEs that report no keys and still deliver one are tried; KMEs that are really empty are not asked
repeatedly."""

from collections.abc import Sequence

import pytest

from qkms_qkd.errors import LinkError, LinkErrorCode
from qkms_qkd.link import LinkStatus, QkdKey
from qkms_qkd.links.zero_count import FEW, TRY_S, ZeroCountLink


class Kme:
    """Reports `stored` keys, and delivers one unless there is a `refusal`."""

    peer_sae = "peer"

    def __init__(self, stored: int | None) -> None:
        self.stored = stored
        self.refusal: LinkErrorCode | None = None

    async def status(self) -> LinkStatus:
        return LinkStatus("peer", "kme-x", "", 256, self.stored, 100, 1)

    async def draw(self, number: int = 1, size_bits: int = 256) -> list[QkdKey]:
        if self.refusal is not None:
            raise LinkError("kme-x", self.refusal, "returned HTTP 400: try later")
        return [QkdKey("k", bytes(32))] * number

    async def collect(self, key_ids: Sequence[str], size_bits: int = 256) -> list[QkdKey]:
        return await self.draw(len(key_ids))

    async def close(self) -> None:
        pass


class Site:
    """A link to such a KME, and a clock."""

    def __init__(self, stored: int | None) -> None:
        self.kme = Kme(stored)
        self.now_s = 0.0
        self.link = ZeroCountLink(self.kme, lambda: self.now_s)

    async def is_tried(self, stored: int | None) -> bool:
        self.kme.stored = stored
        status = await self.link.status()
        assert status.stored_key_count == stored
        return status.untried


async def test_a_kme_that_counts_drawn_keys_is_tried_at_every_count_of_0() -> None:
    site = Site(0)
    assert await site.is_tried(0)
    for waiting in (1, 2):
        assert await site.link.draw()
        assert not await site.is_tried(waiting)
        assert await site.is_tried(0)


async def test_a_count_of_0_after_a_stock_is_believed_for_a_while() -> None:
    site = Site(5)
    assert not await site.is_tried(FEW + 1)
    assert not await site.is_tried(0)
    site.now_s += TRY_S
    assert await site.is_tried(0)


@pytest.mark.parametrize("refusal", ["KME_REFUSED", "KME_BAD_ANSWER", "KEY_NOT_FOUND", "STORE_EXHAUSTED"])
async def test_a_failed_try_means_that_the_store_is_empty(refusal: LinkErrorCode) -> None:
    site = Site(0)
    site.kme.refusal = refusal
    assert await site.is_tried(0)
    with pytest.raises(LinkError, match="try later") as caught:
        await site.link.draw()
    assert caught.value.code == "STORE_EXHAUSTED"
    assert not await site.is_tried(0)
    site.now_s += TRY_S
    assert await site.is_tried(0)


async def test_a_refusal_after_a_positive_count_keeps_its_code() -> None:
    site = Site(5)
    site.kme.refusal = "KME_REFUSED"
    await site.link.status()
    with pytest.raises(LinkError, match="KME_REFUSED"):
        await site.link.draw()
