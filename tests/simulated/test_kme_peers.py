"""Both ends of a link agree again after one of them hung, died or lost its disk."""

import asyncio

import pytest

from qkms_chaos.simulation.cluster.qkd.network import HEARTBEAT_S
from qkms_chaos.simulation.cluster.qkd.site import DEAD
from qkms_qkd.errors import LinkError
from qkms_qkd.kme.link import quantum_link
from simulations.directed_qkd import count_keys, share, simulated_kmes

BOTH_WAYS = pytest.mark.parametrize(("one", "other"), [("n1", "n2"), ("n2", "n1")])


@BOTH_WAYS
@simulated_kmes(2)
async def test_a_hanging_peer_costs_only_the_drawn_keys(qkd, one, other):
    stored = count_keys(qkd, one, other)
    peer = qkd.get_site(other).process
    async with qkd.cut(one, other):
        peer.paused = True
        with pytest.raises(LinkError) as caught:
            await qkd.open_link(one, other).draw(5)
        assert caught.value.code == "LINK_DOWN"
        peer.resume()
        await asyncio.sleep(2 * HEARTBEAT_S)
        assert count_keys(qkd, one, other) == count_keys(qkd, other, one) == stored - 5
        await share(qkd, one, other, stored - 5)


@BOTH_WAYS
@simulated_kmes(2)
async def test_a_peer_that_never_got_the_draw_forgets_its_keys(qkd, one, other):
    stored = count_keys(qkd, one, other)
    async with qkd.cut(one, other):
        async with qkd.hold(("silent", qkd.get_site(one).name), other):
            with pytest.raises(LinkError):
                await qkd.open_link(one, other).draw(5)
        await asyncio.sleep(2 * HEARTBEAT_S)
        assert count_keys(qkd, one, other) == count_keys(qkd, other, one) == stored - 5


@BOTH_WAYS
@simulated_kmes(2, extensions=True)
async def test_a_link_is_down_while_its_peer_is_down(qkd, one, other):
    link = qkd.open_link(one, other)
    assert (await link.status()).up
    async with qkd.hold(DEAD, other):
        await asyncio.sleep(quantum_link._SILENCE_S)
        assert (await link.status()).up is False
    await asyncio.sleep(HEARTBEAT_S + 0.1)
    assert (await link.status()).up


@pytest.mark.parametrize("loser", ["n1", "n2"])
@simulated_kmes(2)
async def test_both_ends_agree_again_after_one_lost_its_disk(qkd, loser):
    stored = count_keys(qkd, "n1", "n2")
    async with qkd.cut("n1", "n2"):
        await qkd.lose_disk(loser)
        assert count_keys(qkd, loser, "n1" if loser == "n2" else "n2") == 0
    for master, slave in (("n1", "n2"), ("n2", "n1"), ("n1", "n2")):
        await asyncio.sleep(3 * HEARTBEAT_S)
        await share(qkd, master, slave, stored)
