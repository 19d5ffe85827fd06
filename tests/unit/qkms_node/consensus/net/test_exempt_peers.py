"""`require_qkd` with pairs that have no link, and with ends that disagree about that; over real TLS."""

from dataclasses import replace

import pytest

from consensus_rigs.keyed_meshes import ENCRYPTION, MeshPair, deliver
from qkms_node.consensus.model.messages import Probe

REQUIRED = replace(ENCRYPTION, required=True)
ONE = "node-1"
TWO = "node-2"
THREE = "node-3"


@pytest.fixture
def world(authority, three_members):
    made = MeshPair(authority, three_members)
    yield made
    for node in made.nodes.values():
        node.mesh.close()


def start(world, me, *exempt, encryption=REQUIRED, keys=True):
    node = world.start(me, encryption=encryption, keys=keys)
    node.mesh.exempt(frozenset(exempt))
    return node


def poll(world, times=60):
    rounds = iter(range(times))
    world.run(lambda: next(rounds, None) is None)


@pytest.mark.parametrize("encryption", [REQUIRED, ENCRYPTION], ids=["require", "prefer"])
def test_a_chain_draws_keys_only_for_its_links(world, three_members, encryption):
    world.members = three_members
    one = start(world, ONE, THREE, encryption=encryption)
    two = start(world, TWO, encryption=encryption)
    three = start(world, THREE, ONE, encryption=encryption)
    world.run(lambda: len(one.up) == len(three.up) == len(two.mesh.encrypted_peers) == 2)
    deliver(world, ONE, THREE, 1)
    deliver(world, THREE, ONE, 2)
    assert sorted(world.quantum.drawn) == ["node-1>node-2", "node-2>node-1", "node-2>node-3", "node-3>node-2"]
    assert not [event for node in (one, two, three) for event, _ in node.reports if "link_key" in event]


def test_a_witness_connects_without_any_keys(world):
    start(world, ONE, TWO)
    start(world, TWO, ONE, keys=False)
    world.run(world.up)
    deliver(world, ONE, TWO, 1)
    deliver(world, TWO, ONE, 2)
    assert not world.quantum.drawn


def test_a_peer_cannot_exempt_itself(world):
    world.quantum.problem = "the fibre is cut"
    one, two = start(world, ONE), start(world, TWO, ONE)
    world.run(lambda: one.reported("consensus.link_key_missing") and two.reported("consensus.link_key_missing"))
    assert (one.up, two.up) == (set(), set())
    assert "prefer_qkd" in two.reported("consensus.link_keys_demanded")[0]["problem"]

    dialed = two.mesh._routes[ONE].dialed
    two.mesh._sockets.queue(dialed, [Probe(1, 1)])
    world.run(lambda: dialed.closed)
    assert not one.messages


def test_a_new_link_takes_effect_when_the_first_end_learns_of_it(world):
    one, two = start(world, ONE, TWO), start(world, TWO, ONE)
    world.run(world.up)
    one.mesh.exempt(frozenset())
    assert not one.up, "nothing more is sent under TLS alone"
    world.run(world.encrypted)
    deliver(world, ONE, TWO, 1)
    two.mesh.exempt(frozenset())
    world.run(world.encrypted)
    deliver(world, TWO, ONE, 2)
    assert len(world.quantum.drawn) == 2


def test_a_removed_link_leaves_the_route_up_and_draws_no_more_keys(world):
    rekeying = replace(REQUIRED, rekey_bytes=500)
    one, two = start(world, ONE, encryption=rekeying), start(world, TWO, encryption=rekeying)
    world.run(world.encrypted)
    one.mesh.exempt(frozenset({TWO}))
    deliver(world, ONE, TWO, 1)
    two.mesh.exempt(frozenset({ONE}))
    deliver(world, TWO, ONE, 2)
    poll(world)
    assert (one.losses, two.losses, len(world.quantum.drawn)) == (0, 0, 2)


def test_ends_that_wait_for_a_key_connect_once_both_know_that_the_link_is_gone(world):
    world.quantum.problem = "the fibre is cut"
    one, two = start(world, ONE), start(world, TWO)
    world.run(lambda: one.reported("consensus.link_key_missing"))
    one.mesh.exempt(frozenset({TWO}))
    poll(world)
    assert not one.up
    two.mesh.exempt(frozenset({ONE}))
    world.run(world.up)
    deliver(world, ONE, TWO, 1)


def test_an_offer_of_a_peer_that_only_prefers_keys_is_declined(world):
    one = start(world, ONE, encryption=ENCRYPTION)
    start(world, TWO, ONE)
    world.run(lambda: world.up() and one.reported("consensus.link_key_missing"))
    assert "no QKD link between" in one.reported("consensus.link_key_missing")[0]["problem"]
    deliver(world, ONE, TWO, 1)


def test_a_node_without_a_kme_that_requires_keys_says_so(world):
    one = start(world, ONE, keys=False)
    start(world, TWO, encryption=ENCRYPTION)
    world.run(lambda: any("add [qkd]" in f["problem"] for f in one.reported("consensus.stranger_refused")))
    assert not one.up
