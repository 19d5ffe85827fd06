"""One cluster for all tests that do not change its configuration.

It is repaired before each test, so that none depends on the end of another. It stops after the last test of this
folder, because even an idle cluster takes CPU time from the tests that follow.
"""

import tomllib
from collections.abc import Callable, Iterator

import grpc
import pytest

from ci.verdicts import require_no_breaches
from qkms.pki.development import Identity
from qkms_chaos.checking.logs import check_logs
from qkms_dev.cluster.frontends import write_endpoints_file
from qkms_dev.cluster.world import World
from real_clusters import unhurried
from real_clusters.make_world import MakeWorld


@pytest.fixture(scope="package")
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
    require_no_breaches(check_logs(one.cluster.layout.logs.iterdir()).breaches)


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


@pytest.fixture(scope="module")
def faces(lasting):
    """The content of `faces.toml`, by protocol."""
    cluster = lasting.cluster
    path = write_endpoints_file(cluster.layout, cluster.network, cluster.authority, lasting.operator)
    return tomllib.loads(path.read_text())
