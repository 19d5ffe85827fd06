"""No pad encrypts twice: three real KMEs in a row, run in this process so that their messages can be observed."""

import asyncio
import random
from contextlib import suppress

import pytest

from kmes.kme_network import KmeNetwork
from qkms_dev.cluster.waits import patient
from qkms_qkd.errors import LinkError
from qkms_qkd.kme.config.settings import read_settings
from qkms_qkd.kme.link import channel
from qkms_qkd.kme.network import relaying
from qkms_qkd.kme.process import serve

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
LINKS = [("kme-1", "kme-2"), ("kme-2", "kme-3")]
STORED = 6


class Chain(KmeNetwork):
    def __init__(self, folder):
        super().__init__(folder, 3, joined=LINKS, relaying="", max_stored=STORED)
        self.pads = []
        self.loss = 0.0
        self._random = random.Random(1)
        self._running = {}

    def launch(self, name):
        stop = asyncio.Event()
        self._running[name] = (
            stop,
            asyncio.create_task(serve(read_settings(self.config(name)), stop, asyncio.Event())),
        )

    async def halt(self, name):
        stop, task = self._running.pop(name)
        stop.set()
        await task

    async def disturb(self):
        await asyncio.sleep(self._random.uniform(0, 0.01))
        if self._random.random() < self.loss:
            raise channel.ChannelError("lost", definite=False)

    async def draw(self, here, there, *, times, number):
        """Draws until it has succeeded this often, and returns the keys."""
        keys = []
        async with self.both_ends(here, there) as (master, _), asyncio.timeout(patient(120)):
            while len(keys) < times * number:
                with suppress(LinkError):
                    keys += await master.draw(number)
                await asyncio.sleep(0.01)
        return keys

    async def check_collected(self, here, there, keys):
        async with self.both_ends(here, there) as (_, slave):
            collected = await slave.collect([key.key_id for key in keys])
        assert [key.key for key in collected] == [key.key for key in keys]


@pytest.fixture
async def chain(tmp_path, monkeypatch):
    chain = Chain(tmp_path)
    ask = channel.Channel._request

    async def observe(self, operation, message, *rest):
        if operation == "carry":
            chain.pads += [pad for part in message.parts for pad in part.pads]
        await chain.disturb()
        response = await ask(self, operation, message, *rest)
        await chain.disturb()
        return response

    monkeypatch.setattr(channel.Channel, "_request", observe)
    monkeypatch.setattr(relaying, "_AVOID_S", 0.0)
    monkeypatch.setattr("qkms_qkd.kme.link.quantum_link._IDLE_S", 0.1)
    for name in chain.names:
        chain.launch(name)
    yield chain
    for name in chain.names:
        await chain.halt(name)


async def test_both_ends_of_a_slow_link_want_the_same_pads(chain, monkeypatch):
    ask = channel.Channel._request
    first = set()
    sent = asyncio.Event()
    collided = asyncio.Event()

    async def delay_first_until_collision(self, operation, message, *rest):
        if operation in ("claim", "carry"):
            pads = message.key_ids if operation == "claim" else [part.pads[0] for part in message.parts]
            if not first:
                first.update(pads)
                sent.set()
                await collided.wait()
            elif first.intersection(pads):
                collided.set()
        return await ask(self, operation, message, *rest)

    async def draw_back():
        await sent.wait()
        await chain.draw("kme-3", "kme-1", times=1, number=STORED)

    monkeypatch.setattr(channel.Channel, "_request", delay_first_until_collision)
    await asyncio.gather(chain.draw("kme-1", "kme-3", times=1, number=STORED), draw_back())
    assert len(set(chain.pads)) == len(chain.pads)


async def test_no_pad_is_reused_despite_collisions_lost_messages_and_restarts(chain):
    async def restart_each():
        for step, name in enumerate(chain.names, 1):
            while len(chain.pads) < 30 * step:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            await chain.halt(name)
            chain.launch(name)

    chain.loss = 0.04
    forth, back, direct, _ = await asyncio.gather(
        chain.draw("kme-1", "kme-3", times=8, number=4),
        chain.draw("kme-3", "kme-1", times=8, number=4),
        chain.draw("kme-2", "kme-1", times=40, number=1),
        restart_each(),
    )
    used = chain.pads + [key.key_id for key in direct]
    assert len(set(used)) == len(used)
    await chain.draw("kme-1", "kme-3", times=1, number=1)  # waits for the last restart
    await chain.check_collected("kme-1", "kme-3", forth)
    await chain.check_collected("kme-3", "kme-1", back)


@pytest.mark.parametrize("ends", [("kme-1", "kme-3"), ("kme-3", "kme-1")])
async def test_one_end_can_use_the_whole_store(chain, ends):
    await chain.check_collected(*ends, await chain.draw(*ends, times=3, number=STORED))
