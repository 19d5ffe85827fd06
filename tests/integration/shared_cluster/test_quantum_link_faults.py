"""A cut fibre and an eavesdropper: the new root waits and reports why, and comes after healing.

Keys stay usable meanwhile. All links of one node are faulty, so every possible leader has a faulty link.
"""

from collections.abc import Callable

import pytest

from qkms_client.errors import EpochConflict
from qkms_client.types import Grade, LinkState
from qkms_dev.cluster.kme_admin import KmeAdmin
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import World

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WAITS_S = 20.0

Fault = Callable[[KmeAdmin, str, str], None]
FAULTS: dict[str, Fault] = {
    "a cut fibre": lambda admin, one, other: admin.cut(one, other),
    # A quarter of the fraction adds to the error rate. So 60% adds 15%, above the 11% at which no key is left.
    "an eavesdropper": lambda admin, one, other: admin.set_faults(one, other, intercept_resend=0.6),
}


def active_epoch(world: World) -> int:
    root = world.operator.status().root
    return root.epoch if root else 0


@pytest.mark.parametrize("fault", FAULTS)
def test_the_root_waits_while_a_node_has_no_working_link(
    healthy: World, new_key_id: Callable[[], str], fault: str
) -> None:
    lonely = healthy.nodes[0]
    one, *others = healthy.cluster.kmes
    epoch, key = active_epoch(healthy), new_key_id()
    healthy.payments.create_key(key)
    admin = healthy.cluster.kme_admin
    try:
        for other in others:
            FAULTS[fault](admin, one, other)
        wait_for("its links to be seen as down", lambda: see_down(healthy, lonely), WAITS_S)
        healthy.operator.rotate_root(expected_epoch=epoch)
        node, reason = wait_for("the reason", lambda: waiting(healthy), WAITS_S)
        assert healthy.cluster.layout.site(node).kme in reason
        assert active_epoch(healthy) == epoch
        assert healthy.payments.decrypt(key, healthy.payments.encrypt(key, b"x")).plaintext == b"x"
        assert healthy.payments.rotate_key(key).version.root_epoch == epoch
    finally:
        for other in others:
            admin.heal(one, other)
    healthy.observer.wait_root(epoch + 1, Grade.QKD_PQC)
    with pytest.raises(EpochConflict):
        healthy.operator.rotate_root(expected_epoch=epoch)


def see_down(world: World, lonely: str) -> None:
    """Waits until both ends of every link of this node report it as down."""
    found = {(node, link.peer_node_id): link.state for node in world.nodes for link in world.observer.links(node)}
    states = {ends: state for ends, state in found.items() if lonely in ends}
    if list(states.values()) != [LinkState.DOWN] * 4:
        raise NotYet(str(states))


def waiting(world: World) -> tuple[str, str]:
    """A node that reports waiting, with its reason."""
    for node, status in world.observer.statuses().items():
        if status.seeding:
            return node, status.seeding
    raise NotYet("no node reports waiting")
