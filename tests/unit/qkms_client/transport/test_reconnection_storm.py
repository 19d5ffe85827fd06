"""All services return to their site's only node at once, in virtual time. Their retries must not keep it down.

A few clients stand for thousands, because a handshake or a call takes 0.3 seconds here.
"""

import asyncio
import random
import time
from collections import defaultdict, deque
from contextlib import suppress

import pytest

from qkms.v1 import cluster_pb2, crypto_pb2
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.pki import issue
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_client import AsyncClient, Profile, errors
from qkms_client.transport.calls.call import call
from qkms_client.transport.calls.flow import Event
from qkms_client.transport.failures.status import NotSent

pytestmark = pytest.mark.slow

CLIENTS = 24
ADDRESS = "127.0.0.1:1"
HANDSHAKE = "handshake"
LEASE_S = 7.5
"""A leased key gives its request half of the default time limit."""


class Node:
    """Like grpcio, it has a queue for each method, takes one item of each in turn, and skips the expired ones."""

    def __init__(self, handshake_s, call_s):
        self.is_up = False
        self._costs_s = defaultdict(lambda: call_s, {HANDSHAKE: handshake_s})
        self._queues = defaultdict(deque)

    async def work(self):
        while True:
            await asyncio.sleep(0.01)
            for kind, queue in list(self._queues.items()):
                while queue and queue[0].done():
                    queue.popleft()
                if queue:
                    item = queue.popleft()
                    await asyncio.sleep(self._costs_s[kind])
                    if not item.done():
                        item.set_result(None)

    def enqueue(self, kind):
        self._queues[kind].append(item := asyncio.get_running_loop().create_future())
        return item

    def connect(self):
        files = issue(OPERATOR)
        tls = files.ca, files.certificate, files.private_key
        client = AsyncClient(Profile({"west-1": ADDRESS}, *tls, site="west", leave_site=False))
        client._probe = self._probe
        client._create_channel = lambda _: Channel(self.enqueue(HANDSHAKE))
        client._send_alone = self._respond
        return client

    async def _probe(self, _address, seconds, _node):
        if not self.is_up:
            raise NotSent("connection refused")
        if not await ends_within(seconds, self.enqueue(HANDSHAKE)):
            raise NotSent("timed out")

    async def _respond(self, channel, step):
        async def pass_queues():
            await asyncio.wait([channel.handshake])  # a timeout must not cancel it
            await self.enqueue(step.method.name)

        if not await ends_within(step.timeout, pass_queues()):
            return Event(time.monotonic(), error=errors.DeadlineExceeded("no response in time")), ()
        response = step.method.response(header={"node_id": "west-1", "revision": 1, "leader_known": True})
        if isinstance(response, cluster_pb2.ListEndpointsResponse):
            response.endpoints.add(
                node_id="west-1", address=ADDRESS, holds_root=True, joined=True, site="west", site_declared=True
            )
        return Event(time.monotonic(), response), ()


class Channel:
    def __init__(self, handshake):
        self.handshake = handshake

    async def close(self):
        pass


async def ends_within(seconds, work):
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await work
            return True
    return False


async def obtain_lease(client, rng):
    while True:
        await asyncio.sleep(rng.uniform(0, 2))
        with suppress(errors.Retryable):
            request = crypto_pb2.LeaseKeyRequest(name="k")
            return await client._run(call(client._rules, request, crypto_pb2.LeaseKeyResponse, timeout=LEASE_S))


@pytest.mark.parametrize(("handshake_s", "call_s"), [(0.3, 0.06), (0.05, 0.3)], ids=["handshakes", "calls"])
def test_every_service_works_again_although_they_overload_the_node(handshake_s, call_s):
    async def restart():
        node = Node(handshake_s, call_s)
        rng = random.Random(0)
        leases = [asyncio.create_task(obtain_lease(node.connect(), rng)) for _ in range(CLIENTS)]
        await asyncio.sleep(10)
        node.is_up = True
        working = asyncio.create_task(node.work())
        served, waiting = await asyncio.wait(leases, timeout=120)
        working.cancel()
        assert not waiting
        assert all(each.result() for each in served)

    runtime = Runtime(0)
    runtime.run(restart)
    assert runtime.first_breach is None


def test_a_slow_check_of_the_site_leaves_the_request_its_time():
    async def lease_once():
        node = Node(handshake_s=0, call_s=2)
        node.is_up = True
        working = asyncio.create_task(node.work())
        client = node.connect()
        request = crypto_pb2.LeaseKeyRequest(name="k")
        assert await client._run(call(client._rules, request, crypto_pb2.LeaseKeyResponse, timeout=5))
        working.cancel()

    runtime = Runtime(0)
    runtime.run(lease_once)
    assert runtime.first_breach is None
