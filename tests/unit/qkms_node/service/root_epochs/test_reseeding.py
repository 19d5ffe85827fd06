"""A root below the policy is replaced without a request, and so is an envelope whose QKD key was lost."""

import pytest

from qkd_rigs.seeding_cluster import NODES, SeedingCluster
from qkms_node.keys.grade import Grade
from qkms_node.telemetry.state import RootPolicyState


async def run(cluster, turns):
    for _ in range(turns):
        await cluster.turn()


def scrape(seeder):
    [metric] = RootPolicyState(lambda: "any", seeder.is_below_policy).collect()
    return metric.samples[0].value


async def stage_second_epoch(folder):
    cluster = SeedingCluster(folder)
    await run(cluster, 4)
    await cluster.ask(1)
    await cluster.turn()
    return cluster, cluster.root(2).shares["node-3"].qkd_key_id


@pytest.mark.parametrize("policy", ["require_qkd", "prefer_qkd"])
@pytest.mark.parametrize("last", ["node-1", "node-3"])
async def test_root_is_reseeded_once_the_last_kme_works(policy, last, tmp_path):
    cluster = SeedingCluster(tmp_path, "pqc_only")
    await run(cluster, 8)
    [hint] = cluster.sites[last].seeder.warnings
    assert "pqc_only ignores the KME" in hint
    assert (cluster.active, scrape(cluster.sites[last].seeder)) == (1, 0)

    cluster.fibre.down = {last}
    cluster.set_root(policy=policy)
    await run(cluster, 30)
    seeder = cluster.sites[last].seeder
    assert (cluster.active, scrape(seeder)) == (1, 1)
    assert f"below policy {policy}; it is reseeded once there are QKD keys for" in seeder.warnings[0]
    assert len(cluster.fibre.keys) <= 14, "attempts back off"

    cluster.fibre.down = set()
    await run(cluster, 30)
    root = cluster.root(cluster.active)
    assert (root.grade, root.base_epoch, root.confirmed) == (Grade.QKD_PQC, 1, NODES)
    assert (seeder.warnings, scrape(seeder)) == ([], 0)


async def test_reseeding_waits_for_a_silent_voter_until_the_timeout(tmp_path):
    cluster = SeedingCluster(tmp_path, "pqc_only")
    await run(cluster, 4)
    cluster.set_root(policy="require_qkd", resume_after_ms=0)
    for active in (1, 2):
        for _ in range(4):
            await cluster.turn(only=NODES[:2])
        assert (cluster.root(2).confirmed, cluster.active) == (NODES[:2], active)


async def test_spent_key_leads_to_a_new_envelope(tmp_path):
    cluster, key_id = await stage_second_epoch(tmp_path)
    cluster.fibre.spent = {key_id}
    await run(cluster, 8)
    assert (cluster.active, cluster.root(2).confirmed) == (2, NODES)
    assert len(cluster.fibre.keys) == 5


async def test_brief_refusal_keeps_the_envelope(tmp_path):
    cluster, key_id = await stage_second_epoch(tmp_path)
    cluster.fibre.spent = {key_id}
    await run(cluster, 3)
    cluster.fibre.spent = None
    await cluster.turn()
    assert (cluster.root(2).confirmed, len(cluster.fibre.keys)) == (NODES, 4)


async def test_long_kme_outage_keeps_the_envelope(tmp_path):
    cluster, _ = await stage_second_epoch(tmp_path)
    cluster.fibre.down = {"node-3"}
    await run(cluster, 30)
    assert cluster.active == 2
    cluster.fibre.down = set()
    await cluster.turn()
    assert (cluster.root(2).confirmed, len(cluster.fibre.keys)) == (NODES, 4)
