"""A link remembers its last failure, but not the variables of whoever caught that failure."""

import gc
import weakref
from types import SimpleNamespace

import pytest

from qkms_qkd.errors import LinkError, NoResponseError
from qkms_qkd.link import LinkStatus
from qkms_qkd.links.draw_watch import DrawWatchLink


class FailingDraws:
    peer_sae = "peer"

    async def status(self):
        return LinkStatus("peer", "kme-1", "kme-2", 256, 100, 100, 128)

    async def draw(self, number=1, size_bits=256):
        raise NoResponseError("kme-1", "no response")


class Key:
    pass


async def draw_while_holding_a_key(link):
    key = Key()
    with pytest.raises(LinkError, match="no response"):
        await link.draw()
    return weakref.ref(key)


async def test_a_failed_draw_does_not_keep_its_callers_keys_in_memory():
    link = DrawWatchLink(FailingDraws(), "kme-1", SimpleNamespace(check_draw=lambda *_: None))
    await link.status()
    keys = [await draw_while_holding_a_key(link) for _ in range(2)]
    gc.collect()
    assert [key() for key in keys] == [None, None]
