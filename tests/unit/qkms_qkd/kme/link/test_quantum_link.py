"""The loop of one end of a link."""

import asyncio
import os
import sqlite3

import pytest

from qkms_qkd.kme.config.settings import KeysSection, LinkSection
from qkms_qkd.kme.faults import Faults
from qkms_qkd.kme.link.channel import Channel, ChannelError
from qkms_qkd.kme.link.quantum_link import QuantumLink
from qkms_qkd.kme.store.database import Database
from qkms_qkd.kme.store.link_store import LinkStore
from qkms_qkd.kme.store.worker import Worker
from qkms_qkd.storage import KEY_BYTES, WrappingKey


class DeadPeer:
    def __init__(self):
        self.called = asyncio.Event()

    async def post(self, operation, body, timeout_s):
        self.called.set()
        raise ChannelError("connection refused", True)


@pytest.mark.parametrize("iterations", range(4))
async def test_a_cancellation_that_arrives_with_a_wake_up_ends_the_loop(tmp_path, iterations):
    database = Database(tmp_path, WrappingKey(os.urandom(KEY_BYTES)), ["kme-2"], 256)
    worker = Worker(database)
    peer = DeadPeer()
    section = LinkSection(peer="kme-2", peer_address="127.0.0.1:1", length_km=25, pulse_rate_hz=1e6)
    link = QuantumLink("kme-1", section, KeysSection(), LinkStore(database, "kme-2"), worker, Channel(peer))
    running = asyncio.create_task(link.run())
    await peer.called.wait()

    await link.set_faults(Faults(cut=True))
    for _ in range(iterations):
        await asyncio.sleep(0)
    running.cancel()
    ended, _ = await asyncio.wait([running], timeout=10)

    running.cancel()
    await worker.close()
    assert ended


async def test_only_a_failure_of_the_store_ends_the_loop(tmp_path):
    class OddPeer:
        async def post(self, operation, body, timeout_s):
            await worker.run(database.execute, "DROP TABLE keys")
            raise RuntimeError("Connection closed.")

    database = Database(tmp_path, WrappingKey(os.urandom(KEY_BYTES)), ["kme-2"], 256)
    worker = Worker(database)
    section = LinkSection(peer="kme-2", peer_address="127.0.0.1:1", length_km=25, pulse_rate_hz=1e6)
    link = QuantumLink("kme-1", section, KeysSection(), LinkStore(database, "kme-2"), worker, Channel(OddPeer()))
    with pytest.raises(sqlite3.Error):
        await link.run()
    await worker.close()
