"""When the leader is killed during rotations, each rotation takes effect once despite retries."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from qkms_client import Client
from qkms_client.types import Rotation, VersionState
from qkms_dev.cluster.waits import patient
from qkms_dev.cluster.world import World

CLIENTS = 8
ROTATIONS_EACH = 25
KILL_AFTER = 60


@pytest.mark.cluster
def test_each_key_has_exactly_the_requested_versions(healthy: World, new_key_id: Callable[[], str]) -> None:
    profile = healthy.cluster.layout.service_profile("payments")
    keys = [new_key_id() for _ in range(CLIENTS)]
    for key in keys:
        healthy.payments.create_key(key)
    done = count(1)  # taking its next number is thread-safe

    def rotate(key: str) -> list[Rotation]:
        with Client.from_profile(profile) as client:
            rotations = []
            for _ in range(ROTATIONS_EACH):
                rotations.append(client.rotate_key(key, timeout=patient(60)))
                if next(done) == KILL_AFTER:
                    healthy.cluster.nodes[leader].kill()
            return rotations

    leader = healthy.observer.wait_leader()
    with ThreadPoolExecutor(max_workers=CLIENTS) as pool:
        rotations = list(pool.map(rotate, keys))
    assert not healthy.cluster.nodes[leader].running
    for key, of_key in zip(keys, rotations, strict=True):
        versions = healthy.payments.list_versions(key)
        assert [v.version for v in versions] == list(range(1, ROTATIONS_EACH + 2))
        assert [r.version.version for r in of_key] == list(range(2, ROTATIONS_EACH + 2))
        assert [v.state for v in versions].count(VersionState.ACTIVE) == 1
        assert versions[-1].state is VersionState.ACTIVE
    assert healthy.observer.wait_leader(healthy.others(leader)) != leader
    healthy.cluster.start_members([leader])
    healthy.observer.wait_agreement()
