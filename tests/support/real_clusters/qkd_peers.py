"""Waits until the Raft traffic between real nodes is under QKD keys."""

from qkms_client.errors import QkmsError
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import World

WAITS_S = 30.0


def wait_for_qkd_peers(world: World, wanted: dict[str, set[str]]) -> None:
    """Waits until the Raft traffic of each node is under QKD keys with exactly the given peers."""

    def check() -> None:
        for node, peers in wanted.items():
            try:
                members = world.operator.list_members(node)
            except QkmsError as error:
                raise NotYet(str(error)) from None
            found = {m.id for m in members if m.qkd_sealed}
            connected = {m.id for m in members if m.connected and m.qkd_sealed is not None}
            if found != peers:
                raise NotYet(f"{node}: under QKD keys with {sorted(found)}, connected to {sorted(connected)}")

    wait_for("the links between the nodes", check, WAITS_S)
