"""Watches on one node: a thousand at once, slow readers, bookmarks, and compacted history."""

import asyncio
import uuid
from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
import pytest
import pytest_asyncio
from google.rpc import error_details_pb2, status_pb2

from basics.eventually import eventually
from one_node.local_node import ALICE, LocalNode, create_key, credentials, local_node
from qkms.v1 import key_pb2, key_pb2_grpc
from qkms_node.api.convert import messages
from qkms_node.ledger import state
from qkms_node.service.keys import watch as watching

pytestmark = [pytest.mark.node, pytest.mark.asyncio(loop_scope="module")]

WATCHERS = 1_000
ROUNDS = 5


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[LocalNode]:
    async with local_node(tmp_path_factory.mktemp("node")) as started, started.channel() as channel:
        await create_key(channel, "busy")
        await create_key(channel, "quiet")
        yield started


async def change(channel: grpc.aio.Channel, key_id: str, rounds: int) -> list[int]:
    """Disables and enables a version alternately; returns the revisions of the events."""
    keys = key_pb2_grpc.KeyServiceStub(channel)
    revisions = []
    for number in range(2 * rounds):
        call, kind = (
            (keys.EnableVersion, key_pb2.EnableVersionRequest)
            if number % 2
            else (keys.DisableVersion, key_pb2.DisableVersionRequest)
        )
        request: Any = kind(request_id=str(uuid.uuid4()), name=f"keys/{key_id}/versions/1")
        answer: Any = await call(request)
        revisions.append(answer.header.revision)
    return revisions


async def reason(stream: Any) -> str:
    """Reads a watch to its end; returns the reason."""
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await drained(stream)
    assert caught.value.code() is grpc.StatusCode.OUT_OF_RANGE
    trailing = dict(caught.value.trailing_metadata() or ())
    info = error_details_pb2.ErrorInfo()
    assert status_pb2.Status.FromString(trailing["grpc-status-details-bin"]).details[0].Unpack(info)
    return str(info.reason)


async def drained(stream: Any) -> None:
    while await stream.read() is not grpc.aio.EOF:
        pass


@pytest.mark.slow
async def test_a_thousand_watches_on_one_connection_get_every_event_in_order(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    encodings: list[int] = []
    encode = messages.event

    def counted(record: Any) -> Any:
        encodings.append(record.revision)
        return encode(record)

    monkeypatch.setattr(messages, "event", counted)
    async with node.channel() as watched, node.channel() as changing:
        keys = key_pb2_grpc.KeyServiceStub(watched)
        watches: list[Any] = [
            keys.WatchKeys(key_pb2.WatchKeysRequest(name="keys/busy" if n % 2 else "")) for n in range(WATCHERS)
        ]
        for watch in watches:
            assert not (await watch.read()).events
        change_made = asyncio.create_task(change(changing, "busy", ROUNDS))

        async def seen(watch: Any) -> list[int]:
            found: list[int] = []
            while len(found) < 2 * ROUNDS:
                found += [event.revision for event in (await watch.read()).events]
            return found

        found = await asyncio.gather(*map(seen, watches))
        revisions = await change_made
        for watch in watches:
            watch.cancel()
    assert revisions == sorted(set(revisions))
    assert all(one == revisions for one in found)
    assert sorted(encodings) == revisions, "each event was encoded once for all watches"


@pytest.mark.slow
async def test_a_slow_watcher_delays_no_other_and_learns_when_its_history_is_gone(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "EVENT_HISTORY", 40)
    monkeypatch.setattr(watching, "MAX_BATCH", 10)
    small = [("grpc.http2.lookahead_bytes", 1024), ("grpc.http2.bdp_probe", 0)]
    material = node.authority.issue(ALICE)
    async with (
        grpc.aio.secure_channel(
            node.address, credentials(material, node.authority.certificate_path), options=small
        ) as slow_channel,
        node.channel() as channel,
    ):
        slow: Any = key_pb2_grpc.KeyServiceStub(slow_channel).WatchKeys(key_pb2.WatchKeysRequest())
        await slow.read()
        quick: Any = key_pb2_grpc.KeyServiceStub(channel).WatchKeys(key_pb2.WatchKeysRequest())
        await quick.read()

        async def quickly(count: int) -> list[int]:
            found: list[int] = []
            while len(found) < count:
                found += [event.revision for event in (await quick.read()).events]
            return found

        reading = asyncio.create_task(quickly(2 * 400))
        revisions = await change(channel, "busy", 400)
        assert await reading == revisions
        assert await reason(slow) == "HISTORY_COMPACTED"
        old = key_pb2_grpc.KeyServiceStub(channel).WatchKeys(
            key_pb2.WatchKeysRequest(resume_token=watching.token(revisions[0]))
        )
        assert await reason(old) == "HISTORY_COMPACTED"


async def test_bookmarks_advance_the_token_past_filtered_events(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watching, "BOOKMARK_S", 0.2)
    async with node.channel() as channel, node.channel() as changing:
        watch: Any = key_pb2_grpc.KeyServiceStub(channel).WatchKeys(key_pb2.WatchKeysRequest(name="keys/quiet"))
        first = await watch.read()
        busy = asyncio.create_task(change(changing, "busy", 1_000_000))

        async def advanced() -> bool:
            # The first bookmarks may come before the first change.
            bookmark = await watch.read()
            assert not bookmark.events
            return watching.revision_of(bookmark.resume_token) > watching.revision_of(first.resume_token)

        await eventually(advanced)
        busy.cancel()
        watch.cancel()


async def test_the_changes_of_other_keys_do_not_wake_a_watch(
    node: LocalNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = []
    look = watching.Watch._after
    monkeypatch.setattr(watching, "BOOKMARK_S", 3_600)
    monkeypatch.setattr(watching.Watch, "_after", lambda *given: looks.append(given[2]) or look(*given))
    async with node.channel() as channel:
        await create_key(channel, "sleepy")
        watch: Any = key_pb2_grpc.KeyServiceStub(channel).WatchKeys(key_pb2.WatchKeysRequest(name="keys/sleepy"))
        await watch.read()
        await change(channel, "quiet", ROUNDS)
        assert looks.count("sleepy") <= 2
        first, _ = await change(channel, "sleepy", 1)
        assert (await watch.read()).events[0].revision == first
        watch.cancel()


@pytest.mark.slow
async def test_watches_that_nobody_reads_stay_within_the_memory_of_their_principal(node, monkeypatch):
    memory = node.node._listeners.api.pipeline.limiter.bytes
    share = 1 << 20
    monkeypatch.setattr(memory, "_share", share)
    sizes = []
    encode = messages.encode_delivery
    monkeypatch.setattr(
        messages, "encode_delivery", lambda *given: sizes.append(len(body := encode(*given))) or body
    )
    small = [("grpc.http2.lookahead_bytes", 1024), ("grpc.http2.bdp_probe", 0)]
    secured = credentials(node.authority.issue(ALICE), node.authority.certificate_path)
    async with grpc.aio.secure_channel(node.address, secured, options=small) as slow, node.channel() as channel:
        await create_key(channel, "k" * 120)
        revisions = await change(channel, "k" * 120, 100)
        request = key_pb2.WatchKeysRequest(resume_token=watching.token(revisions[0] - 1))
        unread = [key_pb2_grpc.KeyServiceStub(slow).WatchKeys(request) for _ in range(200)]

        def measure_large():
            return 2 * sum(size for size in sizes if size > 4_096)

        # A request that is still arriving also has some memory.
        await eventually(lambda: len(sizes) >= len(unread) and memory.used <= measure_large())
        assert 0 < memory.used <= measure_large() <= share * 0.6
        assert await change(channel, "quiet", 1), "the principal's calls still fit"
        found = []
        while len(found) < len(revisions):
            found += [event.revision for event in (await unread[-1].read()).events]
        assert found[: len(revisions)] == revisions
        for watch in unread:
            watch.cancel()

        async def is_free():
            return memory.used == 0

        await eventually(is_free)
