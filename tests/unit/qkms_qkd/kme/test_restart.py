"""Stops and kills at either end: keys survive, and no key is delivered twice."""

import signal
import time
from pathlib import Path

import pytest

from basics.eventually import until
from kmes.kme_network import KmeNetwork
from qkms_dev.cluster.waits import patient
from qkms_qkd.errors import LinkError

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.parametrize(
    ("ends", "number"),
    [
        (("kme-1", "kme-2"), signal.SIGTERM),
        (("kme-1",), signal.SIGKILL),
        (("kme-2",), signal.SIGKILL),
        (("kme-1", "kme-2"), signal.SIGKILL),
    ],
)
async def test_keys_survive_a_restart(pair: KmeNetwork, ends: tuple[str, ...], number: int) -> None:
    pair.wait_stored("kme-1", "kme-2", 200)
    pair.set_faults("kme-1", "kme-2", cut=True)
    async with pair.both_ends("kme-1", "kme-2") as (master, slave):
        drawn = await master.draw(3)
        for end in ends:
            pair.stop(end, number)
        pair.start(*ends)
        collected = await slave.collect([key.key_id for key in drawn])
        assert [key.key for key in collected] == [key.key for key in drawn]
        for link in (master, slave):
            with pytest.raises(LinkError) as caught:
                await link.collect([drawn[0].key_id])
            assert caught.value.code == "KEY_NOT_FOUND"
        # The link is cut, so keys drawn now were stored before.
        assert pair.stored("kme-1", "kme-2") == 197
        [again] = await master.draw()
        assert (await slave.collect([again.key_id]))[0].key == again.key


async def test_no_key_is_delivered_that_the_peer_cannot_hold(pair: KmeNetwork) -> None:
    pair.wait_stored("kme-1", "kme-2", 200)
    pair.set_faults("kme-1", "kme-2", cut=True)
    pair.stop("kme-2", signal.SIGKILL)
    async with pair.both_ends("kme-1", "kme-2") as (master, slave):
        with pytest.raises(LinkError) as caught:
            await master.draw(5)
        assert caught.value.code == "LINK_DOWN"
        assert "kme-2" in caught.value.message
        assert (await master.status()).stored_key_count == 200
        pair.start("kme-2")
        drawn = await master.draw(5)
        collected = await slave.collect([key.key_id for key in drawn])
        assert [key.key for key in collected] == [key.key for key in drawn]


def test_sigterm_stops_promptly_with_status_0(pair: KmeNetwork) -> None:
    with pair.http(pair.node("kme-1"), pair.url("kme-1")) as http:
        assert http.get("/api/v1/keys/node-2/status").status_code == 200
        # The open connection must not delay the exit.
        started = time.monotonic()
        assert pair.stop("kme-1") == 0
        assert time.monotonic() - started < patient(10)
    # Links may have more to say in between: another KME greeted this one just as it was told to stop.
    said = [line["event"] for line in pair.log("kme-1")]
    assert "kme.stopping" in said
    assert said[-1] == "kme.stopped"


async def test_uncollected_keys_expire(tmp_path: Path) -> None:
    network = KmeNetwork(tmp_path, 2, keys="max_uncollected_s = 0.5\n")
    try:
        network.start()
        network.wait_stored("kme-1", "kme-2", 1)
        async with network.both_ends("kme-1", "kme-2") as (master, slave):
            [drawn] = await master.draw()
            until(lambda: any(e["event"] == "keys.expired" for e in network.log("kme-2")), "the key expires")
            with pytest.raises(LinkError) as caught:
                await slave.collect([drawn.key_id])
            assert caught.value.code == "KEY_NOT_FOUND"
    finally:
        network.stop_all()
