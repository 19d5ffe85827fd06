"""QKD keys for the Raft traffic of real nodes: by default, after a restart, and when they are required."""

import json
from collections import Counter, defaultdict

import pytest
from click.testing import CliRunner

from qkms_client.cli.main import main
from qkms_client.errors import QkmsError
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_dev.cluster.world import World
from real_clusters.make_world import MakeWorld
from real_clusters.qkd_peers import WAITS_S, wait_for_qkd_peers

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def everybody(world: World) -> dict[str, set[str]]:
    return {node: set(world.others(node)) for node in world.nodes}


def test_links_use_qkd_keys_by_default_and_again_after_a_restart(healthy: World) -> None:
    wait_for_qkd_peers(healthy, everybody(healthy))
    node = healthy.others(healthy.observer.wait_leader())[0]
    healthy.cluster.nodes[node].kill()
    healthy.cluster.start_members([node])
    wait_for_qkd_peers(healthy, everybody(healthy))
    wait_for("the command line to show it", lambda: shown(healthy), WAITS_S)


def shown(world: World) -> None:
    done = CliRunner().invoke(main, ["cluster", "members", "--profile", str(world.cluster.layout.profile)])
    if done.stdout.count("TLS+QKD") != 2:
        raise NotYet(done.output)


def test_with_required_keys_a_member_without_one_is_disconnected(make_world: MakeWorld) -> None:
    strict = {"raft": {"link_keys": "require_qkd", "link_rekey_ms": 1_000}, "qkd": {"max_stock_age_ms": 0}}
    with make_world(overrides={"node": strict}) as world:
        world.observer.wait_root(1)
        wait_for_qkd_peers(world, everybody(world))
        wait_for("each direction's key to be replaced", lambda: replaced(world), WAITS_S)
        one, two, cut_off = world.nodes
        kme = world.cluster.layout.kme_of(cut_off)
        others = [world.cluster.layout.kme_of(node) for node in (one, two)]
        before = missed(world, cut_off)
        for other in others:
            world.cluster.kme_admin.cut(kme, other)
        # A key that the others had drawn, and that it had not collected yet, would still serve after its restart.
        wait_for("both others to get no more keys for it", lambda: keyless(world, cut_off, before), WAITS_S)
        world.cluster.nodes[cut_off].kill()
        world.cluster.start_members([cut_off])
        wait_for_qkd_peers(world, {one: {two}, two: {one}})
        world.payments.create_key("meanwhile")
        wait_for(f"{cut_off} to be disconnected", lambda: disconnected(world, one, cut_off), WAITS_S)
        for other in others:
            world.cluster.kme_admin.heal(kme, other)
        wait_for_qkd_peers(world, everybody(world))
        world.observer.wait_agreement()
        ids = [key_id for keys in sealed(world).values() for key_id in keys]
        assert len(set(ids)) == len(ids), "no key serves two directions"


def missed(world: World, peer: str) -> Counter[str]:
    """How often each node has reported that it got no new key for its traffic to the peer."""
    events = [json.loads(line) for line in world.logged().splitlines() if "consensus.link_key_missing" in line]
    return Counter(event["node"] for event in events if event["peer"] == peer)


def keyless(world: World, peer: str, before: Counter[str]) -> None:
    now = missed(world, peer)
    if len(now - before) < 2:
        raise NotYet(str(now))


def disconnected(world: World, node: str, peer: str) -> None:
    try:
        members = world.operator.list_members(node)
    except QkmsError as error:
        raise NotYet(str(error)) from None
    if any(member.connected for member in members if member.id == peer):
        raise NotYet(f"{node} is connected to {peer}")


def sealed(world: World) -> dict[tuple[str, str], set[str]]:
    """Ids of the keys used in each direction (from, to)."""
    found = defaultdict(set)
    for line in world.logged().splitlines():
        if "consensus.link_sealed" in line:
            event = json.loads(line)
            found[event["node"], event["peer"]].add(event["key_id"])
    return found


def replaced(world: World) -> None:
    counts = {ends: len(keys) for ends, keys in sealed(world).items()}
    if len(counts) < 6 or min(counts.values()) < 2:
        raise NotYet(str(counts))
