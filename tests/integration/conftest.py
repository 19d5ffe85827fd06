"""Clusters of real processes for integration tests.

Tests that do not change the cluster share a healthy one. It is repaired before each test, so that none depends on
the end of another. Tests with other configurations start their own clusters.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from pathlib import Path

import grpc
import pytest

from qkms.pki.development import Identity
from qkms_dev.cluster.config import Overrides
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import Layout, open_layout
from qkms_dev.cluster.network import Network
from qkms_dev.cluster.world import World, world_of
from qkms_qkd.topology import TopologyFile
from real_clusters import unhurried
from real_clusters.make_world import MakeWorld


@contextmanager
def world(
    folder: Path,
    network: Callable[[Layout], Network] | None = None,
    overrides: Overrides | None = None,
    without: tuple[str, ...] = (),
    spares: int = 0,
    nodes: int | None = None,
    prepared: Callable[[Cluster], None] = lambda _: None,
    topology: TopologyFile | None = None,
    declared: bool = True,
) -> Iterator[World]:
    """Starts a cluster except for the members in `without`. `prepared` may change its files before the start."""
    layout = open_layout(folder, nodes, spares=spares, topology=topology, declared=declared)
    with Cluster(layout, network(layout) if network else None, overrides) as cluster:
        cluster.prepare()
        prepared(cluster)
        cluster.start_members([k for k in cluster.kmes if k not in without])
        cluster.start_members([n for n in cluster.nodes if n not in without])
        with world_of(cluster) as one:
            yield one


@pytest.fixture(scope="session")
def make_world(tmp_path_factory: pytest.TempPathFactory) -> MakeWorld:
    """Starts clusters with a configuration of the caller's choice, each as a context manager."""

    def make(**arguments: object) -> AbstractContextManager[World]:
        return world(tmp_path_factory.mktemp("cluster"), **arguments)

    return make


@pytest.fixture(scope="session")
def lasting(make_world: MakeWorld) -> Iterator[World]:
    """The cluster shared by most tests; see `healthy`."""
    node = {
        # Calls to a single node are not repeated, so the leader must not change while it only stands still.
        "raft": {**unhurried.RAFT, "barrier_timeout_ms": 5_000},
        # An audit anchor is a write. Made periodically, it could fall between two reads of the revision.
        "audit": {"anchor_every_ms": 3_600_000},
    }
    with make_world(overrides={"node": node}) as one:
        one.observer.wait_root(1)
        yield one


@pytest.fixture
def healthy(lasting: World) -> World:
    """The shared cluster with all members running and in agreement."""
    cluster = lasting.cluster
    down = [name for name in (*cluster.kmes, *cluster.nodes) if not cluster.member(name).running]
    cluster.start_members(down)
    for member in (*cluster.kmes, *cluster.nodes):
        cluster.member(member).resume()
    lasting.observer.wait_leader()
    lasting.observer.wait_agreement()
    lasting.observer.wait_root(1)
    return lasting


@pytest.fixture(scope="session")
def new_key_id() -> Callable[[], str]:
    """Key ids that no other test uses."""
    numbers = count(1)
    return lambda: f"key-{next(numbers)}"


@pytest.fixture
def channel_to(lasting: World) -> Iterator[Callable[[str], grpc.Channel]]:
    """Channels to single nodes of the shared cluster as the service payments, without retries or failover."""
    files = lasting.cluster.authority.issue(Identity("service", "payments"))
    credentials = grpc.ssl_channel_credentials(
        files.ca.read_bytes(), files.private_key.read_bytes(), files.certificate.read_bytes()
    )
    opened: list[grpc.Channel] = []

    def open_channel(node: str) -> grpc.Channel:
        channel = grpc.secure_channel(lasting.cluster.network.rpc(node), credentials)
        opened.append(channel)
        return channel

    yield open_channel
    for channel in opened:
        channel.close()
