"""Members of real processes join, are promoted and leave under load; restarts follow the log."""

import asyncio
import json
from pathlib import Path

import pytest
from tests.unit.qkms_node.consensus.conftest import Authority, MakeCluster
from tests.unit.qkms_node.consensus.toy_cluster import LONG_S, Refused, ToyCluster, ToyMember
from tests.unit.qkms_node.consensus.toy_load import Load, check_truth

import unhurried
from eventually import eventually
from qkms_dev.cluster.ports import free_ports

pytestmark = pytest.mark.cluster


def joiner(cluster: ToyCluster, authority: Authority, tmp_path: Path, node_id: str) -> tuple[ToyMember, str]:
    """Configures a member that waits to join at a free address, and knows the first three members."""
    settings = json.loads(next(iter(cluster.members.values())).config.read_text())
    address = f"127.0.0.1:{free_ports(1)[0]}"
    tls = authority.node(node_id)
    settings |= {
        "node_id": node_id,
        "listen": address,
        "tls": [str(tls.ca), str(tls.certificate), str(tls.private_key)],
        "data_dir": str(tmp_path / node_id),
        "joining": True,
    }
    config = tmp_path / f"{node_id}.json"
    config.write_text(json.dumps(settings))
    member = cluster.members[node_id] = ToyMember(config, node_id)
    return member, address


def hasten(member: ToyMember) -> None:
    """Gives the member the product's own election timeouts from its next start on."""
    settings = json.loads(member.config.read_text())
    member.config.write_text(json.dumps(settings | {"timing": {}}))


@pytest.mark.slow
async def test_members_are_replaced_one_by_one_under_load(
    make_cluster: MakeCluster, authority: Authority, tmp_path: Path
) -> None:
    """New machines replace all old ones. No acknowledged write is lost, even after a restart."""
    # Only a transfer makes another member the leader: it could be the one to be removed, which is refused.
    cluster = make_cluster(timing=unhurried.TIMING, snapshot_after_entries=50, keep_entries=10)
    await cluster.start()
    load = Load(cluster)
    running = asyncio.create_task(load.run(clients=3))
    old = list(cluster.members)
    for number, leaving in enumerate(old, start=4):
        new, address = joiner(cluster, authority, tmp_path, f"node-{number}")
        leader = await cluster.leader()
        await new.start()
        asked = next(member for member in cluster.alive if member not in (new, leader))
        await asked.change("add_learner", new.id, address)
        await asked.change("promote", new.id)
        leader = await cluster.leader()
        if leader.id == leaving:
            await leader.call("transfer", target=new.id, within_s=LONG_S)
        await new.change("remove", leaving)
        gone = cluster.members.pop(leaving)
        await gone.stop()
        await load.acknowledged(10)
    load.stop()
    await running
    status = await cluster.agreed()
    assert status["voters"] == sorted(cluster.members) == ["node-4", "node-5", "node-6"]
    for member in cluster.alive:
        await member.kill()
    # Their configuration files still list the first three members, which no longer run.
    await asyncio.gather(*(member.start() for member in cluster.members.values()))
    assert (await cluster.agreed())["voters"] == status["voters"]
    await check_truth(cluster, load)


async def test_a_learner_serves_reads_but_does_not_count_for_a_quorum(
    make_cluster: MakeCluster, authority: Authority, tmp_path: Path
) -> None:
    cluster = make_cluster(timing=unhurried.TIMING)
    await cluster.start()
    learner, address = joiner(cluster, authority, tmp_path, "node-4")
    leader = await cluster.leader()
    await learner.start()
    await leader.change("add_learner", "node-4", address)
    assert await learner.propose("at the learner") == "at the learner:1"
    assert await learner.barrier() <= (await learner.status())["applied"]
    voters = [cluster.members[f"node-{n}"] for n in (1, 2, 3)]
    for member in voters:
        if member is not leader:
            await member.kill()
    with pytest.raises(Refused):
        await learner.propose("of two members only one votes", within_s=2)
    with pytest.raises(Refused, match="NO_QUORUM"):
        await learner.barrier(within_s=1)


async def test_a_removed_member_is_not_readmitted_and_causes_no_election(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(timing=unhurried.TIMING)
    await cluster.start()
    leader = await cluster.leader()
    removed = next(member for member in cluster.alive if member is not leader)
    assert await leader.change("remove", removed.id) == sorted(m.id for m in cluster.alive if m is not removed)
    del cluster.members[removed.id]

    async def alone() -> bool:
        return not (await removed.status())["connected"]

    await eventually(alone)
    with pytest.raises(Refused):
        await removed.propose("nobody listens", within_s=1)
    term = (await removed.status())["term"]
    await removed.kill()
    hasten(removed)
    await removed.start()
    await asyncio.sleep(1)  # several election timeouts
    status = await removed.status()
    assert (status["role"], status["term"], status["connected"]) == ("FOLLOWER", term, [])
    assert await leader.propose("on it goes") == "on it goes:1"
    await removed.kill()


async def test_a_joining_member_does_not_found_a_cluster(
    make_cluster: MakeCluster, authority: Authority, tmp_path: Path
) -> None:
    cluster = make_cluster()
    waiting, _ = joiner(cluster, authority, tmp_path, "node-4")
    hasten(waiting)
    await waiting.start()
    await asyncio.sleep(1)  # several election timeouts
    status = await waiting.status()
    assert (status["term"], status["leader"], status["voters"]) == (0, None, [])
    with pytest.raises(Refused):
        await waiting.propose("too early", within_s=0.5)


async def test_two_of_three_members_cannot_found_a_cluster(make_cluster: MakeCluster) -> None:
    """If two were enough, two members that lost their disks could bootstrap a second cluster beside the third."""
    cluster = make_cluster()
    *two, third = cluster.members.values()
    for member in two:
        hasten(member)
        await member.start()
    await asyncio.sleep(1)  # several election timeouts
    assert {(await member.status())["leader"] for member in two} == {None}
    await third.start()
    await cluster.agreed()
