"""Makes calls of several kinds to a cluster of three real nodes, and measures their cost.

The caller is an `AsyncClient` in this process, which competes with the nodes for the same cores.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

from qkms.crypto.ciphertext import Cipher
from qkms.tls import client_context
from qkms_chaos.bench.api.servers import SERVICE
from qkms_chaos.bench.measure.figures import Cost, latencies_of
from qkms_chaos.bench.measure.load import Endpoint
from qkms_chaos.bench.measure.machine import cpu_s, memory
from qkms_client import AsyncClient, Grade, Profile, QkmsError, load_profile
from qkms_client.batch import Item
from qkms_client.flows.crypto.encryption import renew
from qkms_client.flows.crypto.lease_book import Lease, Uses
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import open_layout
from qkms_dev.cluster.network import HOST
from qkms_dev.cluster.ports import free_ports
from qkms_dev.cluster.world import world_of


@dataclass(frozen=True)
class Target:
    """One node: its process id, and a profile that names only this node."""

    pid: int
    profile: Profile


class Calls:
    """Calls of one service to running nodes. `transit` is the leader's, and has the pids of all nodes."""

    def __init__(self, plain: Target, direct: Target, transit: Endpoint, token: str, keys: Sequence[str]) -> None:
        self._plain = plain
        self._direct = direct
        self.transit = transit
        self.token = token
        self._keys = keys
        self.runner = asyncio.Runner()
        """One event loop for all loads: grpcio reports an error if a late event finds its loop closed."""

    def single(self, plaintext: bytes, outstanding: int, seconds: float) -> Cost:
        """Encrypts with one gRPC call each."""
        return self._encrypt(AsyncClient(self._plain.profile, streams=False), plaintext, outstanding, seconds)

    def stream(self, plaintext: bytes, outstanding: int, seconds: float) -> Cost:
        """Encrypts over one stream."""
        return self._encrypt(AsyncClient(self._plain.profile), plaintext, outstanding, seconds)

    def renew(self, outstanding: int, seconds: float) -> Cost:
        """Renews a leased key, as each service does that uses one."""
        keep = 1e9
        lease = Lease(f"keys/{self._keys[0]}", (), 1, Grade.QKD_PQC, Cipher(bytes(32)), 1, keep, keep)

        async def one(client: AsyncClient, _: int) -> int:
            [answer] = await client.batch([Item(renew, (lease, Uses(1, 1, str(uuid4()))))])
            if isinstance(answer, QkmsError):
                raise answer
            return 1

        return self._measured(AsyncClient(self._direct.profile), one, outstanding, seconds, [self._direct.pid])

    def rotate(self, outstanding: int, seconds: float) -> Cost:
        """Rotates as many keys as calls are outstanding, at the leader's crypto port."""
        versions: dict[int, int] = {}

        async def one(client: AsyncClient, caller: int) -> int:
            rotated = await client.rotate_key(self._keys[caller], expected_primary_version=versions.get(caller))
            versions[caller] = rotated.version.version
            return 1

        return self._measured(AsyncClient(self._direct.profile), one, outstanding, seconds, self.transit.pids)

    def _encrypt(self, client: AsyncClient, plaintext: bytes, outstanding: int, seconds: float) -> Cost:
        async def one(client: AsyncClient, _: int) -> int:
            await client.encrypt(self._keys[0], plaintext)
            return 1

        return self._measured(client, one, outstanding, seconds, [self._plain.pid])

    def _measured(
        self,
        client: AsyncClient,
        work: Callable[[AsyncClient, int], Awaitable[int]],
        outstanding: int,
        seconds: float,
        pids: Sequence[int],
    ) -> Cost:
        latencies_s: list[float] = []

        async def run() -> Cost:
            async with client:
                await asyncio.gather(*(work(client, caller) for caller in range(outstanding)))
                begun = time.monotonic()
                used = sum(map(cpu_s, pids))
                counts = await asyncio.gather(*(repeated(caller, begun) for caller in range(outstanding)))
                elapsed = time.monotonic() - begun
                answered = sum(counts)
                cpu_us = (sum(map(cpu_s, pids)) - used) / answered * 1e6
                peak = sum(memory(pid).peak_bytes for pid in pids)
                return Cost(answered / elapsed, cpu_us, "", latencies_of(latencies_s).p99_ms, peak)

        async def repeated(caller: int, begun: float) -> int:
            answered = 0
            while (sent := time.monotonic()) - begun < seconds or not answered:
                answered += await work(client, caller)
                latencies_s.append(time.monotonic() - sent)
            return answered

        return self.runner.run(run())


@contextmanager
def calls_to_a_cluster(folder: Path, keys: Sequence[str]) -> Iterator[Calls]:
    """Starts three nodes and their KMEs in `folder`, and creates the keys."""
    layout = open_layout(folder)
    # Only the last node has this listener: clients use it wherever there is one.
    plain, *_, direct = layout.nodes
    crypto = f"{HOST}:{free_ports(1)[0]}"
    listener = {
        node: {"rpc": {"crypto_listen": crypto if node == direct else None}, "log": {"served_calls": False}}
        for node in layout.nodes
    }
    with Cluster(layout, None, listener) as cluster:
        cluster.prepare()
        cluster.start_members([*cluster.kmes, *cluster.nodes])
        with world_of(cluster) as world:
            world.observer.wait_root(1)
            for key in keys:
                world.payments.create_key(key, allow_leases=True)
            profile = load_profile(layout.service_profile("payments"))

            def target(node: str) -> Target:
                only = replace(profile, pin_endpoints=True, endpoints={node: profile.endpoints[node]})
                return Target(cluster.member(node).pid, only)

            pids = [cluster.member(node).pid for node in cluster.nodes]
            world.lead(direct)
            port = layout.node_ports[direct].vault
            transit = Endpoint(f"{HOST}:{port}", client_context([cluster.authority.issue(SERVICE).ca]), pids)
            token = world.operator.create_token(SERVICE.uri, ttl=timedelta(days=1)).token
            calls = Calls(target(plain), target(direct), transit, token, keys)
            with calls.runner:
                yield calls
