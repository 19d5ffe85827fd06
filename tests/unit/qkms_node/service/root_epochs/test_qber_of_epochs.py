"""Several nodes: an epoch records the QBER of its links, and keys with a lower bound are not moved under it."""

from pathlib import Path

import pytest

from qkd_rigs.epoch_steps import MATERIAL, create, lose_store, material, rotate, turns, version
from qkd_rigs.seeding_cluster import NODES, SeedingCluster
from qkms_node.keys.grade import Grade
from qkms_node.ledger.roots.records import QBER_UNREPORTED, EpochState


async def reset_links(cluster: SeedingCluster) -> None:
    for site in cluster.sites.values():
        await site.links.poll()
        for view in site.links.monitor.views.values():
            view.begin_day()


@pytest.mark.parametrize(("reported", "noted"), [(0.021, 0.021), (None, QBER_UNREPORTED)])
async def test_an_epoch_records_the_qber_of_its_links(
    tmp_path: Path, reported: float | None, noted: float
) -> None:
    cluster = SeedingCluster(tmp_path)
    cluster.fibre.qber = reported
    await turns(cluster, 4)
    root = cluster.root(1)
    assert (cluster.active, root.grade, root.qber) == (1, Grade.QKD_PQC, noted)
    assert {share.qber for share in root.shares.values()} == {noted}
    cluster.fibre.qber = 0.01
    rotate(cluster)
    await turns(cluster, 4)
    assert (cluster.active, cluster.root(2).qber) == (2, reported or 0.01), "the highest of the day"


async def test_an_epoch_without_qkd_has_no_qber(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path, "pqc_only")
    await turns(cluster, 4)
    assert (cluster.root(1).grade, cluster.root(1).qber) == (Grade.PQC, 0)


async def test_a_version_waits_for_an_epoch_within_its_keys_qber_bound(tmp_path: Path) -> None:
    cluster = SeedingCluster(tmp_path)
    cluster.fibre.qber = 0.01
    await turns(cluster, 4)
    create(cluster, "bound", max_qber=0.02)
    create(cluster, "any")
    cluster.fibre.qber = 0.021
    rotate(cluster)
    await turns(cluster, 10)
    assert (version(cluster, "bound").epoch, version(cluster, "any").epoch) == (1, 2)
    assert cluster.root(1).state is EpochState.RETIRED
    assert {material(cluster, node, "bound") for node in NODES} == {MATERIAL}, "it stays usable"
    cluster.fibre.qber = 0.02
    await reset_links(cluster)
    rotate(cluster)
    await turns(cluster, 10)
    assert {version(cluster, key_id).epoch for key_id in ("bound", "any")} == {3}
    assert (version(cluster, "bound").qber, version(cluster, "any").qber) == (0.02, 0.021)


@pytest.mark.parametrize("max_qber", [0.015, 0.05])
async def test_a_lost_root_is_sent_over_a_worse_link_only_if_every_key_accepts_it(
    tmp_path: Path, max_qber: float
) -> None:
    cluster = SeedingCluster(tmp_path)
    cluster.fibre.qber = 0.01
    await turns(cluster, 4)
    create(cluster, "payments", max_qber=max_qber)
    cluster.fibre.qber = 0.018
    before = cluster.root(1).shares["node-3"]
    lose_store(cluster, "node-3")
    await turns(cluster, 8)
    root = cluster.root(1)
    if max_qber > cluster.fibre.qber:
        assert cluster.sites["node-3"].roots.holds(root)
        assert root.qber == 0.018
        return
    assert (root.qber, root.shares["node-3"]) == (0.01, before), "no such envelope is proposed"
    assert (
        "1.80% in the last day, which keys under the epoch refuse"
        in cluster.sites["node-1"].redistribution.waiting
    )
    cluster.fibre.qber = 0.015
    await reset_links(cluster)
    await turns(cluster, 20)
    assert cluster.sites["node-3"].roots.holds(cluster.root(1))
    assert not cluster.sites["node-1"].redistribution.waiting
