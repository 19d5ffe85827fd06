"""Clusters of real processes, for the integration tests that cannot use the one in `shared_cluster/`."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from pathlib import Path

import pytest

from qkms_dev.cluster.config import EVERY_KME, Overrides
from qkms_dev.cluster.driver import Cluster
from qkms_dev.cluster.layout import Layout, open_layout
from qkms_dev.cluster.network import Network
from qkms_dev.cluster.world import World, world_of
from qkms_qkd.topology import TopologyFile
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
    overrides = dict(overrides or {})
    # Like real devices, these KMEs do not report the age of a key.
    overrides[EVERY_KME] = {"keys": {"extensions": "status"}, **overrides.get(EVERY_KME, {})}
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
def new_key_id() -> Callable[[], str]:
    """Key ids that no other test uses."""
    numbers = count(1)
    return lambda: f"key-{next(numbers)}"
