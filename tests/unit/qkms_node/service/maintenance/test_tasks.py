"""Which steps a node takes in a pass of the maintenance loop."""

from types import SimpleNamespace

import pytest

from qkms_node.consensus.model.replica import Role
from qkms_node.service.maintenance.loop import Pass
from qkms_node.service.maintenance.tasks import EpochMaintenance


@pytest.mark.parametrize(
    ("role", "is_member", "sealed", "expected"),
    [
        (Role.LEADER, True, False, ["seed", "rewrap", "prune"]),
        (Role.LEADER, True, True, ["prune"]),
        (Role.LEADER, False, False, ["prune"]),
        (Role.FOLLOWER, True, False, []),
    ],
)
async def test_every_leader_prunes_aborted_epochs(role, is_member, sealed, expected):
    taken = []

    def recorder(name):
        async def step():
            taken.append(name)

        return SimpleNamespace(step=step)

    task = EpochMaintenance(SimpleNamespace(sealed=sealed), *map(recorder, ("seed", "rewrap", "prune")))
    await task.step(Pass(SimpleNamespace(leader_id="node-1", role=role), is_member))
    assert taken == expected
