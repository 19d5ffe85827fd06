"""Nodes that are only queues, for real AsyncClients in virtual time. A few clients stand for thousands at them."""

import asyncio
import time
from collections import defaultdict, deque
from contextlib import suppress

from qkms.endpoints import Role, hash_endpoints, hash_roles
from qkms.v1 import cluster_pb2
from qkms_chaos.simulation.cluster.configuration import OPERATOR
from qkms_chaos.simulation.cluster.pki import issue
from qkms_chaos.simulation.cluster.runtime.runtime import Runtime
from qkms_client import AsyncClient, Profile, errors
from qkms_client.transport.failures.status import NotSent
from qkms_client.transport.flow import Event

HANDSHAKE = "handshake"
MAX_QUEUED_S = 30


class Node:
    """Like grpcio, it takes one item of each method's queue in turn, and also works on calls that have expired.

    `arrivals` has the time and the method of each item. `delay_s` is added to each response, without any work.
    """

    def __init__(self, handshake_s, call_s):
        self.is_up = True
        self.hangs = False
        self.delay_s = 0.0
        self.costs_s = defaultdict(lambda: call_s, {HANDSHAKE: handshake_s})
        self.arrivals = []
        self._queues = defaultdict(deque)
        self._working = None

    def enqueue(self, kind):
        """Returns a future that ends when the item has been served."""
        item = asyncio.get_running_loop().create_future()
        self.arrivals.append((time.monotonic(), kind))
        self._queues[kind].append((time.monotonic(), item))
        if self._working is None or self._working.done():
            self._working = asyncio.create_task(self._work())
        return item

    async def _work(self):
        while waiting := [kind for kind, queue in self._queues.items() if queue]:
            for kind in waiting:
                while self.hangs:  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
                arrived, item = self._queues[kind].popleft()
                if not item.done() or (kind != HANDSHAKE and time.monotonic() < arrived + MAX_QUEUED_S):
                    await asyncio.sleep(self.costs_s[kind])
                if not item.done():
                    item.set_result(None)


class Channel:
    """A connection. Once it `is_forgotten`, nothing passes it."""

    def __init__(self, name, handshake):
        self.name = name
        self.handshake = handshake
        self.is_forgotten = False

    async def close(self):
        pass


class Cluster:
    """The nodes of the site west."""

    def __init__(self, size=3, handshake_s=0.002, call_s=0.001):
        self.addresses = {f"west-{number}": f"127.0.0.1:{number}" for number in range(1, size + 1)}
        self.nodes = {name: Node(handshake_s, call_s) for name in self.addresses}
        self.sites = dict.fromkeys(self.addresses, "west")
        self.channels = []
        self._names = {address: name for name, address in self.addresses.items()}
        self._files = issue(OPERATOR)

    def set(self, **state):
        """Changes every node."""
        for node in self.nodes.values():
            vars(node).update(state)

    def count(self, kind, since=0.0):
        """How many items of a kind have reached the nodes."""
        return sum(each == kind and at >= since for node in self.nodes.values() for at, each in node.arrivals)

    def connect(self, listed=None, **settings):
        """Returns a new client, whose sockets are replaced. Its profile has the first `listed` nodes, or all."""
        files = self._files
        addresses = dict(list(self.addresses.items())[:listed])
        client = AsyncClient(
            Profile(addresses, files.ca, files.certificate, files.private_key, **settings), streams=False
        )
        client._probe = self._probe
        client._create_channel = self._create_channel
        client._send_alone = self._respond
        return client

    def _create_channel(self, address, _credentials, crypto):
        name = self._names[address]
        self.channels.append(Channel(name, self.nodes[name].enqueue(HANDSHAKE)))
        return self.channels[-1]

    async def _probe(self, step):
        node = self.nodes[self._names[step.address]]
        step.port.was_away = not node.is_up
        if not node.is_up:
            raise NotSent("connection refused")
        if step.resumes:
            return
        if not await _ends_within(step.timeout, node.enqueue(HANDSHAKE)):
            raise NotSent("timed out")
        step.port.certificates = [step.address]

    async def _respond(self, channel, step):
        node = self.nodes[channel.name]

        async def pass_queues():
            if channel.is_forgotten:
                await asyncio.Event().wait()
            await asyncio.wait([channel.handshake])  # a timeout must not cancel it
            await node.enqueue(step.method.name)
            await asyncio.sleep(node.delay_s)

        if not node.is_up:
            return Event(time.monotonic(), error=NotSent("connection refused"))
        if not await _ends_within(step.timeout, pass_queues()):
            return Event(time.monotonic(), error=errors.DeadlineExceeded("no response in time"))
        header = {"node_id": channel.name, "revision": 1, "leader_known": True}
        roles = {name: Role(False, True, True, site, True) for name, site in self.sites.items()}
        header |= {"endpoints_hash": hash_endpoints(self.addresses), "roles_hash": hash_roles(roles)}
        response = step.method.response(header=header)
        if isinstance(response, cluster_pb2.ListEndpointsResponse):
            for name, address in self.addresses.items():
                response.endpoints.add(node_id=name, address=address, **roles[name]._asdict())
        return Event(time.monotonic(), response)


async def _ends_within(seconds, work):
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await work
            return True
    return False


def run_in_virtual_time(main):
    """Runs the coroutine function, and fails if one of its tasks has crashed."""
    runtime = Runtime(0)
    runtime.run(main)
    assert runtime.first_breach is None
