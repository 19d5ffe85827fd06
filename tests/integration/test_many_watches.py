"""A real node holds 10,000 watches of one principal. With `-s`, the test prints what they cost."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, contextmanager
from time import monotonic

import grpc
import pytest

from basics.eventually import eventually
from qkms.key_ids import MAX_KEY_ID
from qkms.pki.development import Identity
from qkms.v1 import key_pb2, key_pb2_grpc
from qkms_chaos.bench.measure.machine import cpu_s, memory
from qkms_node.config.sections import LimitsSection

pytestmark = [pytest.mark.unforked, pytest.mark.cluster, pytest.mark.slow]

CONNECTIONS = 10
WATCHES = 10_000
PERIOD_S = 20
"""A multiple of the time between two bookmarks of a watch."""
CHANGES_PER_S = 10
UNREAD = 12_000

WATCH_BYTES = 32 << 10
"""The figure of limits.md."""


@contextmanager
def measure(what, pid):
    begun_s, used_s = monotonic(), cpu_s(pid)
    yield
    resident_mib = memory(pid).resident_bytes >> 20
    print(f"{what}: {monotonic() - begun_s:.1f} s, {cpu_s(pid) - used_s:.2f} s of CPU time, {resident_mib} MiB")


@pytest.mark.soak(reason="test_limiter.py and test_watching_at_scale.py cover fewer watches")
async def test_ten_thousand_watches_get_a_change_while_their_principal_is_served(make_world):
    events = Counter()

    async def follow(watch):
        async for response in watch:
            events[watch] += len(response.events)

    async def wait_for_events(count):
        async def have_arrived():
            assert not any(each.done() for each in followers)
            return len(events) == len(followers) and events.total() == count * len(followers)

        await eventually(have_arrived)

    async def change_other_keys(prefix):
        for number in range(CHANGES_PER_S * PERIOD_S):
            creating = asyncio.to_thread(kms.create_key, f"{prefix}-{number}")
            await asyncio.gather(creating, asyncio.sleep(1 / CHANGES_PER_S))

    overrides = {"node": {"qkd": None, "root": {"policy": "pqc_only"}}}
    with make_world(nodes=1, without=("kme-1",), overrides=overrides) as world:
        world.observer.wait_root(1)
        kms, pid = world.payments, world.cluster.member("node-1").pid
        kms.create_key("watched")
        files = world.cluster.authority.issue(Identity("service", "payments"))
        pems = [file.read_bytes() for file in (files.ca, files.private_key, files.certificate)]
        address = world.cluster.network.rpc("node-1")
        followers = []
        with measure("no watches, other keys change", pid):
            await change_other_keys("before")
        async with AsyncExitStack() as stack:
            with measure("opening", pid):
                for _ in range(CONNECTIONS):
                    channel = grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(*pems))
                    watch = key_pb2_grpc.KeyServiceStub(await stack.enter_async_context(channel)).WatchKeys
                    request = key_pb2.WatchKeysRequest(name="keys/watched")
                    followers += [
                        asyncio.create_task(follow(watch(request))) for _ in range(WATCHES // CONNECTIONS)
                    ]
                    await wait_for_events(0)
            with measure("idle", pid):
                await asyncio.sleep(PERIOD_S)
            with measure("other keys change", pid):
                await change_other_keys("beside")
            with measure("one change for all", pid):
                await asyncio.to_thread(kms.update_key, "watched", labels={"changed": "yes"})
                await wait_for_events(1)
            assert set(events.values()) == {1}
            assert await asyncio.to_thread(kms.encrypt, "watched", b"text")


@pytest.mark.soak(reason="test_watching_at_scale.py covers fewer watches")
async def test_unread_watches_that_resume_from_an_old_token_stay_within_the_limits(make_world):
    overrides = {"node": {"qkd": None, "root": {"policy": "pqc_only"}}}
    with make_world(nodes=1, without=("kme-1",), overrides=overrides) as world:
        world.observer.wait_root(1)
        kms, pid = world.payments, world.cluster.member("node-1").pid
        files = world.cluster.authority.issue(Identity("service", "payments"))
        pems = [file.read_bytes() for file in (files.ca, files.private_key, files.certificate)]
        async with AsyncExitStack() as stack:

            async def connect():
                # gRPC would share one connection, and grow its windows, which is as good as reading.
                options = [("grpc.use_local_subchannel_pool", 1), ("grpc.http2.bdp_probe", 0)]
                options.append(("grpc.http2.lookahead_bytes", 1024))
                credentials = grpc.ssl_channel_credentials(*pems)
                channel = grpc.aio.secure_channel(world.cluster.network.rpc("node-1"), credentials, options)
                return key_pb2_grpc.KeyServiceStub(await stack.enter_async_context(channel)).WatchKeys

            token = (await (await connect())(key_pb2.WatchKeysRequest()).read()).resume_token
            for number in range(2_000):
                await asyncio.to_thread(kms.create_key, f"{number}-".ljust(MAX_KEY_ID, "x"))
            before = memory(pid).resident_bytes
            watches = []
            for _ in range(UNREAD // 1_000):
                watch = await connect()
                watches += [watch(key_pb2.WatchKeysRequest(resume_token=token)) for _ in range(1_000)]
                await asyncio.sleep(1)
            with measure("unread", pid):
                await asyncio.sleep(PERIOD_S)
            grown = memory(pid).resident_bytes - before
            print(f"grown by {grown >> 20} MiB")
            assert sum(each.done() for each in watches) <= 1  # The first watch has taken one place.
            assert grown < UNREAD * WATCH_BYTES + (LimitsSection().max_buffered_mib << 20)
            assert await asyncio.to_thread(kms.create_key, "served")
