"""A request for a root epoch is answered from the current state of the stores, not from the last sample."""

from pathlib import Path

from qkd_rigs.seeding_cluster import SeedingCluster
from qkms_node.keys.grade import Grade


async def test_a_request_is_answered_from_the_current_state_of_the_stores(
    tmp_path: Path,
) -> None:
    cluster = SeedingCluster(tmp_path)
    cluster.set_root(on_exhaustion="refuse")
    for _ in range(4):
        await cluster.turn()
    assert cluster.active == 1
    leader = cluster.sites["node-1"]
    cluster.fibre.empty = True
    await leader.links.poll()
    cluster.fibre.empty = False

    await cluster.ask(1)
    await leader.seeder.step()

    with cluster.store.view() as state:
        assert not state.root_refusals
    assert cluster.root(2).grade is Grade.QKD_PQC
