"""When a reply is lost, the SDK retries at another node, and the operation still takes effect once."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import TypeVar

import pytest

from qkms.pki.development import Identity
from qkms_client import Client, Profile
from qkms_client.errors import KeyNotFound
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World
from wiretap import Wiretap

pytestmark = pytest.mark.cluster
T = TypeVar("T")


@contextmanager
def client_through(world: World, tap: Wiretap, other: str) -> Iterator[Client]:
    """A client that knows two nodes: it tries the tapped one first, and the other when that one fails.

    It knows neither by its id. Otherwise it would send changes to the other one if that became the leader.
    """
    files = world.cluster.authority.issue(Identity("service", "payments"))
    profile = Profile(
        {"tapped": tap.address, "other": world.cluster.network.rpc(other)},
        files.ca,
        files.certificate,
        files.private_key,
        timeout_s=patient(20),
        attempt_timeout_s=patient(20),
    )
    with Client(profile) as client:
        yield client


def without_reply(world: World, tap: Wiretap, key: str, version: int, call: Callable[[], T]) -> T:
    """The result of a call whose first reply is lost: the connection breaks once the key has this version."""

    def look() -> None:
        try:
            found = world.payments.get_key(key).primary_version
        except KeyNotFound:
            found = 0
        if found != version:
            raise NotYet(f"the primary version is {found}")

    tap.deafen()
    with ThreadPoolExecutor(max_workers=1) as pool:
        calling = pool.submit(call)
        try:
            wait_for("the call to take effect", look, 10)
        finally:
            tap.hang_up()
        return calling.result()


@pytest.mark.parametrize("first", ["leader", "follower"])
def test_a_rotation_whose_reply_is_lost_takes_effect_once(
    healthy: World, new_key_id: Callable[[], str], first: str
) -> None:
    leader, key = healthy.observer.wait_leader(), new_key_id()
    followers = healthy.others(leader)
    tapped = leader if first == "leader" else followers[0]
    port = healthy.cluster.layout.site(tapped).rpc_port
    with (
        Wiretap(("127.0.0.1", port)) as tap,
        client_through(healthy, tap, followers[1]) as client,
    ):
        client.create_key(key)
        rotation = without_reply(healthy, tap, key, 2, lambda: client.rotate_key(key, expected_primary_version=1))
    assert rotation.replayed
    assert rotation.version.version == 2
    assert [v.version for v in healthy.payments.list_versions(key)] == [1, 2]


def test_a_creation_whose_reply_is_lost_is_no_conflict(healthy: World, new_key_id: Callable[[], str]) -> None:
    leader, key = healthy.observer.wait_leader(), new_key_id()
    port = healthy.cluster.layout.site(leader).rpc_port
    with (
        Wiretap(("127.0.0.1", port)) as tap,
        client_through(healthy, tap, healthy.others(leader)[0]) as client,
    ):
        # Connects with another method: the client would not wait for a second creation as long as for the first.
        list(client.list_keys(prefix="none"))
        created = without_reply(healthy, tap, key, 1, lambda: client.create_key(key))
    assert created.primary_version == 1
    assert created.replayed
