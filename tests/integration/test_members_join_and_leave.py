"""A fourth node joins with a token and becomes a voter; the first leader is removed under load; restarts agree."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta

import pytest
from tests.integration.conftest import MakeWorld

import unhurried
from qkms_client import Client, Member, MemberRole, Profile, bounded, linearizable
from qkms_client import errors as e
from qkms_dev.cluster.layout import Layout
from qkms_dev.cluster.observe import Observer
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import World

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def profile_with(layout: Layout, world: World, *nodes: str) -> Profile:
    """The operator's profile with only these nodes as endpoints."""
    files = world.cluster.operator
    endpoints = {node: world.cluster.network.rpc(node) for node in nodes}
    return Profile(endpoints, files.ca, files.certificate, files.private_key, timeout_s=patient(15.0))


def wait_member(client: Client, node: str, what: str, holds: Callable[[Member], bool]) -> Member:
    def probe() -> Member:
        try:
            found = {member.id: member for member in client.list_members()}
        except e.QkmsError as error:
            raise NotYet(str(error)) from None
        member = found.get(node)
        if member is None or not holds(member):
            raise NotYet(str(member))
        return member

    return wait_for(f"{node} {what}", probe, 40)


class Load:
    """Rotates a key continuously and records the acknowledged versions."""

    def __init__(self, client: Client, key: str) -> None:
        self.acknowledged: list[int] = []
        self.failed: list[e.QkmsError] = []
        self._client = client
        self._key = key
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        while not self._stopped.is_set():
            try:
                self.acknowledged.append(self._client.rotate_key(self._key).version.version)
            except e.QkmsError as error:
                self.failed.append(error)
            time.sleep(0.02)

    @contextmanager
    def running(self) -> Iterator[None]:
        self._thread.start()
        try:
            yield
        finally:
            self._stopped.set()
            self._thread.join()


def test_a_node_joins_becomes_a_voter_and_the_first_leader_leaves(make_world: MakeWorld) -> None:
    # The observer knows only the founders. It would find no leader if node-4 were elected while one stood still.
    with make_world(spares=1, overrides={"node": {"raft": unhurried.RAFT}}) as world:
        cluster, layout = world.cluster, world.cluster.layout
        world.observer.wait_root(1)
        world.payments.create_key("payments")
        sealed = world.payments.encrypt("payments", b"attack at dawn").ciphertext

        # First a learner, which serves calls but does not vote.
        cluster.add_node("node-4", through="node-3")  # node-3 has no CA key and forwards the request
        wait_member(world.operator, "node-4", "to hold the root", lambda m: m.holds_root)
        joined = Client(profile_with(layout, world, "node-4"))
        assert joined.decrypt("payments", sealed).plaintext == b"attack at dawn"
        assert joined.encrypt("payments", b"x").version == 1
        assert joined.get_key("payments", consistency=linearizable()).primary_version == 1  # through a barrier
        member = wait_member(world.operator, "node-4", "to be level", lambda m: m.behind == 0)
        assert (member.role, member.acting_role) == (MemberRole.LEARNER, MemberRole.LEARNER)

        request = "6f1d0b2e-0000-4000-8000-000000000009"
        # This is a repetition too if the answer was lost and the client asked again.
        world.operator.promote_member("node-4", request_id=request)
        assert world.operator.promote_member("node-4", request_id=request).replayed
        wait_member(world.operator, "node-4", "to vote", lambda m: m.acting_role is MemberRole.VOTER)

        # The leader is removed under load.
        leader = world.observer.wait_leader()
        epoch = active_epoch(world.observer, leader)
        staying = [n for n in (*world.nodes, "node-4") if n != leader]
        observer = Observer(Client(profile_with(layout, world, *staying)), staying)
        with Client(profile_with(layout, world, *world.nodes, "node-4")) as writer:
            load = Load(writer, "payments")
            with load.running():
                wait_for("writes", lambda: _some(load.acknowledged, 3), 10)
                gone = cluster.nodes[leader]
                cluster.remove_node(leader)
                before = len(load.acknowledged)
                wait_for("writes after its removal", lambda: _some(load.acknowledged, before + 5), 15)
        assert not gone.running
        assert load.failed == []
        assert load.acknowledged == list(range(2, 2 + len(load.acknowledged)))

        # A new root follows, unknown to the removed node.
        statuses = observer.wait_root(epoch + 1, nodes=staying)
        root = statuses["node-4"].root
        assert root is not None
        assert leader not in root.confirmed_by
        versions = joined.list_versions("payments", consistency=linearizable())  # others rotated the key
        assert [v.version for v in versions] == list(range(1, 2 + len(load.acknowledged)))

        # After a restart all nodes have the same members, whatever their configuration files list.
        for node in staying:
            cluster.nodes[node].kill()
        cluster.start_members(staying)
        observer.wait_leader()
        observer.wait_agreement()
        assert (
            joined.decrypt("payments", sealed, consistency=bounded(timedelta(seconds=30))).plaintext
            == b"attack at dawn"
        )
        with Client(profile_with(layout, world, *staying)) as operator:
            members = {m.id: (m.role, m.acting_role) for m in operator.list_members()}
        assert members == dict.fromkeys(staying, (MemberRole.VOTER, MemberRole.VOTER))
        joined.close()


def active_epoch(observer: Observer, node: str) -> int:
    status = observer.status(node)
    assert status is not None
    assert status.root is not None
    return status.root.epoch


def _some(found: list[int], count: int) -> None:
    if len(found) < count:
        raise NotYet(f"{len(found)} of {count}")
