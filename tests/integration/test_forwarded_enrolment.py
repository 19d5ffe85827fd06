"""A node joins with a token through a member that lacks the CA's key, and forwards its request."""

import pytest

from qkms_dev.cluster.waits import NotYet, wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_a_node_joins_through_a_member_without_the_ca_key(make_world):
    with make_world(spares=1) as world:
        assert not (world.cluster.layout.home("node-3") / "ca.key").exists()
        world.observer.wait_root(1)
        world.cluster.add_node("node-4", through="node-3")

        def require_root():
            members = world.operator.list_members()
            if not any(member.id == "node-4" and member.holds_root for member in members):
                raise NotYet(str(members))

        wait_for("node-4 to hold the root", require_root, 40)
        world.cluster.remove_node("node-4")
        assert [member.id for member in world.operator.list_members()] == list(world.nodes)
