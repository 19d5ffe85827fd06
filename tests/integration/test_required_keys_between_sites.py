"""`raft.link_keys = "require_qkd"` with real nodes of which some pairs have no QKD link."""

import json
import shutil
import tomllib
from dataclasses import replace

import pytest

from qkms_client.types.enums import RootPolicy
from qkms_dev.cluster.config import overlay_file
from qkms_dev.cluster.waits import NotYet, wait_for
from qkms_qkd.topology import parse_topology
from qkms_qkd.topology.examples import read_example
from real_clusters.qkd_peers import WAITS_S, wait_for_qkd_peers

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

STRICT = {"node": {"raft": {"link_keys": "require_qkd"}}}
WEST = "west-1"
MIDDLE = "middle-1"
EAST = "east-1"
CHAIN = {WEST: {MIDDLE}, MIDDLE: {WEST, EAST}, EAST: {MIDDLE}}


def logged_pairs(world, event):
    found = (json.loads(line) for line in world.logged().splitlines() if f'"consensus.{event}"' in line)
    return {frozenset((line["node"], line["peer"])) for line in found}


def wait(what, condition):
    def probe():
        if not condition():
            raise NotYet(what)

    wait_for(what, probe, WAITS_S)


def declare(world, **changes):
    known = world.operator.get_topology()
    world.operator.set_topology(replace(known.declared, **changes), expected_revision=known.revision)


def wait_all_connected(world):
    world.observer.wait_leader(timeout_s=WAITS_S)
    world.observer.wait_agreement(timeout_s=WAITS_S)
    for node in world.nodes:
        wait(node, lambda n=node: all(m.connected for m in world.operator.list_members(n) if m.id != n))


def wait_until_known(world, node, peer, *, linked):
    """Waits until the site file of `node` says whether it has a link to `peer`."""

    def read():
        files = world.cluster.layout.pki.parent.rglob(f"*.{node}.sites.json")
        return [peer not in json.loads(file.read_text())["unlinked"] for file in files]

    wait("the site file", lambda: read() == [linked])


def stop(world, node):
    world.cluster.nodes[node].terminate()
    world.observer.wait_leader(world.others(node), WAITS_S)


def test_a_chain_stays_connected_while_its_links_change(make_world):
    with make_world(topology=parse_topology(read_example("chain")), overrides=STRICT) as world:
        cluster = world.cluster
        world.observer.wait_root(1, timeout_s=WAITS_S)
        wait_all_connected(world)
        wait_for_qkd_peers(world, CHAIN)
        assert {WEST, EAST} not in logged_pairs(world, "link_key_missing")
        both = world.operator.get_topology().declared.links
        western = tuple(link for link in both if "west" in link.sites)

        # East misses that its link is removed, and later that it is declared again.
        for links in (western, both):
            stop(world, EAST)
            declare(world, links=links, root_policy=RootPolicy.PQC_ONLY)
            wait_until_known(world, MIDDLE, EAST, linked=links is both)
            cluster.nodes[WEST].terminate()  # or East could learn it from West
            cluster.start_members([EAST])
            world.observer.wait_leader([MIDDLE, EAST], WAITS_S)
            cluster.start_members([WEST])
            wait_all_connected(world)
            wait_until_known(world, EAST, MIDDLE, linked=links is both)
            wait_for_qkd_peers(world, CHAIN)
        assert logged_pairs(world, "link_keys_demanded") == {frozenset((MIDDLE, EAST))}

        # Without the fibre, the operator has to let it in. What it learns then survives a rebuild.
        stop(world, EAST)
        cluster.kme_admin.cut("kme-middle-e", "kme-east")
        for kme in ("kme-middle-e", "kme-east"):
            cluster.kme_admin.set_kme_faults(kme, exhausted=True)
        declare(world, links=western)
        overlay_file(cluster.layout.config(EAST), {EAST: {"raft": {"link_keys": "prefer_qkd"}}}, EAST)
        cluster.start_members([EAST])
        wait_until_known(world, EAST, MIDDLE, linked=False)
        stop(world, EAST)
        overlay_file(cluster.layout.config(EAST), STRICT, "node")
        shutil.rmtree(next(cluster.layout.home(EAST).rglob("raft")))
        cluster.start_members([EAST])
        wait_all_connected(world)
        wait_for_qkd_peers(world, {EAST: set()})


def test_a_witness_joins_without_keys(make_world):
    with make_world(topology=parse_topology(read_example("witness")), overrides=STRICT, spares=1) as world:
        cluster = world.cluster
        world.observer.wait_root(1, timeout_s=WAITS_S)
        cluster.add_node("cloud-1")
        wait_all_connected(world)
        wait_for_qkd_peers(world, {WEST: {EAST}, EAST: {WEST}})
        assert all("cloud-1" not in pair for pair in logged_pairs(world, "link_key_missing"))


def test_a_rebuilt_node_uses_a_link_that_its_configuration_lacks(make_world):
    with make_world(topology=parse_topology(read_example("chain")), overrides=STRICT) as world:
        cluster = world.cluster
        config = world.cluster.layout.config(EAST)
        world.observer.wait_root(1, timeout_s=WAITS_S)
        stop(world, EAST)
        western = [
            link for link in tomllib.loads(config.read_text())["cluster"]["links"] if "west" in link["sites"]
        ]
        overlay_file(config, {EAST: {"cluster": {"links": western}}}, EAST)
        for file in cluster.layout.pki.parent.rglob(f"*.{EAST}.sites.json"):
            file.unlink()
        cluster.start_members([EAST])
        wait_until_known(world, EAST, MIDDLE, linked=True)
        stop(world, EAST)
        shutil.rmtree(next(cluster.layout.home(EAST).rglob("raft")))
        world.lead(MIDDLE)  # or East could catch up from West
        cluster.start_members([EAST])
        wait_all_connected(world)
        wait_for_qkd_peers(world, CHAIN)


def test_two_nodes_at_one_kme_connect_with_nothing_declared(make_world):
    with make_world(topology=parse_topology(read_example("one-link")), overrides=STRICT, declared=False) as world:
        world.observer.wait_root(1, timeout_s=WAITS_S)
        wait_all_connected(world)
        first, second, linked = world.nodes
        wait_for_qkd_peers(world, {first: {linked}, second: {linked}, linked: {first, second}})
