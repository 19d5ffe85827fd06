"""A link remembers its last failure, but not the variables of whoever caught that failure."""

import gc
import weakref
from types import SimpleNamespace

import pytest

from qkms_qkd.errors import LinkError, NoResponseError
from qkms_qkd.link import LinkStatus
from qkms_qkd.links.draw_watch import DrawWatchLink
from qkms_qkd.links.failover import FailoverLink, KmeLink


class FailingDraws:
    peer_sae = "peer"

    async def status(self):
        return LinkStatus("peer", "kme-1", "kme-2", 256, 100, 100, 128)

    async def draw(self, number=1, size_bits=256):
        raise NoResponseError("kme-1", "no response")


class Key:
    pass


POLICY = SimpleNamespace(check_draw=lambda *_: None, record_status=lambda *_: None)


async def draw_while_holding_a_key(link):
    key = Key()
    with pytest.raises(LinkError, match="no response"):
        await link.draw()
    return weakref.ref(key)


@pytest.mark.parametrize(
    "wrap",
    [
        lambda link: DrawWatchLink(link, "kme-1", POLICY),
        lambda link: FailoverLink([KmeLink(kme_id="kme-1", priority=0, link=link)], POLICY, 60.0),
    ],
    ids=["one KME", "failover"],
)
async def test_a_failed_draw_does_not_keep_its_callers_keys_in_memory(wrap):
    link = wrap(FailingDraws())
    await link.status()
    keys = [await draw_while_holding_a_key(link) for _ in range(2)]
    gc.collect()
    assert [key() for key in keys] == [None, None]
