"""A real node starts a history: watches continue, and every protocol copes with the skipped version numbers."""

import base64
import time

import grpc.aio
import pytest

from ledgers.ledger_world import request
from one_node.local_node import ALICE, BOB
from protocols.frontend_node import frontend_node
from protocols.kmip_node import creation, named
from protocols.kmip_objects import registration
from qkms.v1 import key_pb2 as pb
from qkms.v1 import key_pb2_grpc
from qkms_client import HistoryCause, errors
from qkms_node.config.sections import Rule
from qkms_node.frontends.kmip.names import Operation, Tag
from qkms_node.frontends.kmip.ttlv import Item, Type
from qkms_node.ledger.commands import StartHistory
from qkms_node.service.keys import watch

pytestmark = pytest.mark.node


@pytest.fixture
async def node(tmp_path):
    async with frontend_node(tmp_path) as started:
        yield started


async def start_history(node):
    command = StartHistory(request(), "node-1", HistoryCause.CONTINUED_ALONE, time.time_ns() // 1_000_000)
    await node.node.node.base.proposer.execute(command)
    return (await node.admin.status()).history


def open_watch(node, **fields):
    return key_pb2_grpc.KeyServiceStub(node.rpc).WatchKeys(pb.WatchKeysRequest(**fields))


async def read_events(stream):
    response = await stream.read()
    return [(pb.KeyEventType.Name(event.type), event.name) for event in response.events], response.resume_token


async def test_headers_and_status_name_the_history(node):
    before = await node.admin.create_key("orders")
    history = await start_history(node)
    assert (before.header.history, (await node.admin.get_key("orders")).header.history) == (0, history.id)
    assert history.cause is HistoryCause.CONTINUED_ALONE
    assert before.revision <= history.base_revision < history.id


async def test_only_after_a_loss_a_missing_key_is_first_to_be_recovered(node):
    with pytest.raises(errors.KeyNotFound) as before:
        await node.admin.get_key("orders")
    await start_history(node)
    with pytest.raises(errors.KeyNotFound) as after:
        await node.admin.get_key("orders")
    assert ["qkms backup recover" in each.value.advice for each in (before, after)] == [False, True]


async def test_a_lost_version_is_neither_altered_nor_another_key(node):
    await node.admin.create_key("orders")
    old = await node.admin.encrypt("orders", b"old")
    history = await start_history(node)
    assert (await node.admin.rotate_key("orders")).version.version == history.first_version
    assert (await node.admin.stage_version("orders")).version == history.first_version + 1
    listed = [version.version for version in await node.admin.list_versions("orders")]
    assert listed == [1, history.first_version, history.first_version + 1]
    assert (await node.admin.decrypt("orders", old)).plaintext == b"old"

    lost = old.ciphertext[:4] + b"\x02" + old.ciphertext[5:]
    with pytest.raises(errors.VersionLost):
        await node.admin.decrypt("orders", lost)
    with pytest.raises(errors.VersionLost):
        await node.admin.derive_key("orders", context={"for": "index"}, version=2)
    refused = await node.vault("transit/decrypt/orders", ciphertext=f"vault:v2:{base64.b64encode(lost).decode()}")
    assert "VERSION_LOST" in refused.text
    fresh = await node.transit("encrypt/orders", plaintext="eA==")
    assert (await node.transit("decrypt/orders", ciphertext=fresh["ciphertext"]))["plaintext"] == "eA=="


async def test_kmip_objects_work_on_both_sides_of_the_gap(node):
    kmip = node.kmip
    data = Item(Tag.DATA, Type.BYTES, b"secret")
    old = await kmip.create(named("old"))
    await start_history(node)
    registered = (await kmip.call(*registration(named("registered")))).get(Tag.UNIQUE_IDENTIFIER)
    for uid in (old, await kmip.create(named("new")), registered):
        steps = (Operation.ACTIVATE, uid), (Operation.GET, uid), (Operation.ENCRYPT, uid, data)
        assert await kmip.attempt(*steps) == [None] * 3
    assert await kmip.attempt(creation(named("new"))) != [None], "the name is taken"
    assert await kmip.attempt((Operation.REVOKE, registered), (Operation.DESTROY, registered)) == [None, None]


async def test_a_watch_gets_every_key_that_it_may_see_and_continues(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "MAX_BATCH", 2)
    rules = Rule((ALICE.uri,), ("*",)), Rule((BOB.uri,), ("keys.watch",), keys=("seen-*",))
    async with frontend_node(tmp_path, rules) as node:
        for name in ("hidden", "seen-1", "seen-2"):
            await node.admin.create_key(name)
        stream, vanished = open_watch(node), open_watch(node, name="keys/seen-3")
        _, before = await read_events(stream)
        await vanished.read()
        started = "HISTORY_STARTED", f"histories/{(await start_history(node)).id}"

        assert await read_events(stream) == ([started, ("KEY_UPDATED", "keys/seen-1")], before)
        events, after = await read_events(stream)
        assert events == [("KEY_UPDATED", "keys/seen-2")]
        assert (await read_events(vanished))[0] == [started, ("KEY_DELETED", "keys/seen-3")]

        await node.admin.rotate_key("seen-2")
        for continued in (stream, open_watch(node, resume_token=after)):
            assert (await read_events(continued))[0] == [("KEY_ROTATED", "keys/seen-2")]
        assert (await read_events(open_watch(node, resume_token=before)))[0][0] == started


async def test_a_watch_that_is_ahead_of_the_cluster_is_not_refused_for_good(tmp_path):
    async with frontend_node(tmp_path, (Rule((ALICE.uri,), ("*",)),)) as node:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await open_watch(node, resume_token=watch.token(10_000)).read()
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
