"""Crosses the thresholds that a node reaches only after thousands of entries or many hours.

This file has the buckets of rate limits, old and idle gRPC connections, root envelopes, a long outage of backups,
and partial and unchanged backup files. Other tests cross the other thresholds:

- The endurance run: eviction of connections, handshake timeouts, snapshots, new link keys, retention of backups
  and audit files, and renewal of leases.
- The walks of mixed use with an odd seed, and this file, with the sizes in `small_caches.py`: full caches of
  callers, decisions, revocations, routes, selected versions and HTTP/2 headers, and the SDK's further streams.
- Mixed use and the ledger's models: expiry of tokens, logins, sessions, imports and remembered requests.
- The tests of each subject: renewal of certificates and issuers' keys, unwrapped versions, weak certificates,
  partners' keys, counted refusals, abandoned restores, the SDK's leases and lists of members, and the Kubernetes
  plugin's keys.
"""

import asyncio
import os
import time
from types import SimpleNamespace

import grpc
import msgspec
import pytest

from one_node.local_node import ALICE, BOB, create_key, local_node
from one_node.small_caches import shrink_caches
from qkms.v1 import crypto_pb2, crypto_pb2_grpc, key_pb2, key_pb2_grpc
from qkms_client import AsyncClient
from qkms_node.access import rate
from qkms_node.access.policy import Rate
from qkms_node.config.sections import NodeSection
from qkms_node.ledger.backups.frames import read_position
from qkms_node.ledger.state import State
from qkms_node.service.backups import buffer, folder
from qkms_node.service.sites.notes import DirectEnvelope, Notes

RANDOM = crypto_pb2.RandomBytesRequest(length=1)


@pytest.mark.node
@pytest.mark.slow
async def test_full_caches_mix_up_no_callers_or_calls(tmp_path, monkeypatch):
    shrink_caches(monkeypatch)

    async def use(client, text):
        encrypted = await client.encrypt("a", text)
        assert (await client.decrypt("a", encrypted.ciphertext)).plaintext == text

    async with local_node(tmp_path) as node, node.channel() as channel, node.crypto_channel() as crypto:
        await create_key(channel, "a")
        async with AsyncClient(node.profile()) as alice, AsyncClient(node.profile(BOB), streams=True) as bob:
            await asyncio.gather(*(use(each, b"%d" % n) for n in range(40) for each in (alice, bob)))
            await alice.create_key("b")
            await bob.create_key("c")
            assert [(await alice.get_key(name)).creator for name in "bc"] == [ALICE.uri, BOB.uri]
        stub = crypto_pb2_grpc.CryptoServiceStub(crypto)
        for _ in range(3):
            stream = crypto.stream_stream("/qkms.v1.CryptoService/Unknown")()  # the node resets it
            assert await stream.code() is grpc.StatusCode.UNIMPLEMENTED
        assert await stub.RandomBytes(RANDOM).code() is grpc.StatusCode.OK


@pytest.mark.node
@pytest.mark.slow
@pytest.mark.parametrize("limit", ["AGE_MS", "IDLE_MS"])
async def test_calls_and_watches_survive_the_end_of_an_old_connection(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(f"qkms_node.frontends.grpc.server.{limit}", 1_000)
    async with local_node(tmp_path) as node, node.channel() as watching, node.channel(BOB) as channel:
        watch = key_pb2_grpc.KeyServiceStub(watching).WatchKeys(key_pb2.WatchKeysRequest())
        await watch.read()
        await create_key(channel, "early")
        await (watching if limit == "AGE_MS" else channel).wait_for_state_change(grpc.ChannelConnectivity.READY)
        await create_key(channel, "late")
        while b"keys/late" not in (await watch.read()).SerializeToString():
            pass


def test_a_busy_caller_keeps_its_rate_limit_among_many(monkeypatch):
    monkeypatch.setattr(rate, "MAX_BUCKETS", 2)
    buckets = rate.Buckets()
    callers = "busy", "a", "busy", "b", "busy", "a"
    assert [buckets.wait_s((each, "rule"), Rate(1, 1), 0) for each in callers] == [0, 0, 60, 0, 60, 0]


def test_only_the_newest_envelopes_are_kept():
    listeners = []
    notes = Notes(SimpleNamespace(listen_for_notes=listeners.append))
    epochs = range(Notes.MAX_ENVELOPES + 2)
    for epoch in epochs:
        listeners[0]("node-2", msgspec.msgpack.encode(DirectEnvelope(epoch, b"", b"", b"")))
    assert list(notes.envelopes) == list(epochs[2:])


def test_a_long_outage_of_backups_never_understates_the_age_of_a_change(monkeypatch):
    monkeypatch.setattr(buffer, "_MAX_MARKS", 3)
    state = State()
    frames = buffer.FrameBuffer(state, 0)
    positions = []
    for second in range(1, 7):
        state.index += 1
        state.chains["key", 1] = str(second)
        frames.cut(state, second)
        positions.append(read_position(state))
    frames.confirm(positions[3])
    assert frames.unwritten_since_s == 1
    frames.confirm(positions[-1])
    assert frames.unwritten_since_s is None


def test_a_partial_backup_is_deleted_after_a_day(tmp_path):
    old, young = (tmp_path / f".prod@node-{number}.partial" for number in (1, 2))
    old.touch()
    young.touch()
    os.utime(old, (0, time.time() - folder.ABANDONED_S - 1))
    folder.BackupFolder(tmp_path, "prod", NodeSection(id="node-1", data_dir=tmp_path / "data")).delete_abandoned()
    assert (old.exists(), young.exists()) == (False, True)


def test_an_unchanged_backup_is_read_again_each_hour(tmp_path, monkeypatch):
    def stamp_at(time_s):
        monkeypatch.setattr(folder, "time", SimpleNamespace(time=lambda: time_s))
        return folder.stamp_reading(tmp_path)

    assert stamp_at(0) == stamp_at(60) != stamp_at(folder.REREAD_S)
