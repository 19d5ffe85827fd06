"""Sites that node.toml declares or that the nodes discover, with real processes. CI runs the cheaper cases."""

import dataclasses

import pytest
from msgspec.structs import replace

from qkms_client import Client, load_profile
from qkms_client.errors import MemberNotReady
from qkms_client.types import Grade, RootPolicy
from qkms_dev.cluster.waits import NotYet, patient, wait_for
from qkms_dev.cluster.world import world_of
from qkms_qkd.topology import parse_topology
from qkms_qkd.topology.examples import read_example

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DECLARED = pytest.mark.parametrize("declared", [False, pytest.param(True, marks=pytest.mark.soak)])


def example(name):
    return parse_topology(read_example(name))


def rotate_under(world, leader):
    """Returns the next root epoch, which `leader` has seeded."""
    world.lead(leader)
    seen = world.observer.wait_root(world.new_root_epoch())
    root = world.observer.wait_agreement(seen).active_root
    assert root.seeded_by == leader
    return root


def assert_crosses_only_under_qkd(world, root):
    site_of = world.cluster.layout.site_of
    assert root.grade is Grade.QKD_PQC
    assert {root.seeded_by, *(hop.receiver for hop in root.path)} == set(world.observer.serving_nodes)
    for hop in root.path:
        assert bool(hop.qkd_key_id) == (site_of(hop.sender) != site_of(hop.receiver)), hop


@DECLARED
@pytest.mark.parametrize(
    "name", ["one-link", *(pytest.param(name, marks=pytest.mark.soak) for name in ("witness", "chain"))]
)
def test_any_leader_rotates_the_root_without_alarms(make_world, name, declared):
    with make_world(topology=example(name), declared=declared) as world:
        first = world.observer.wait_root(1)
        assert {status.root.grade for status in first.values()} == {Grade.QKD_PQC}
        for leader in world.observer.serving_nodes:
            assert_crosses_only_under_qkd(world, rotate_under(world, leader))
        assert list(world.operator.list_link_alarms()) == []


@DECLARED
def test_a_joiner_gets_the_root_within_its_site(make_world, declared):
    one_link = example("one-link")
    first, joiner, remote = one_link.nodes
    with make_world(
        topology=replace(one_link, nodes=[first, remote, joiner]), spares=1, declared=declared
    ) as world:
        world.observer.wait_root(1)
        world.lead(first.id)
        world.payments.create_key("early")
        ciphertext = world.payments.encrypt("early", b"before").ciphertext
        world.cluster.add_node(joiner.id)

        def promote():
            try:
                world.operator.promote_member(joiner.id)
            except MemberNotReady as error:
                raise NotYet(str(error)) from None

        wait_for("the promotion", promote, 30)
        with world_of(world.cluster) as now:
            profile = load_profile(now.cluster.layout.profile)
            with Client(
                dataclasses.replace(
                    profile, pin_endpoints=True, endpoints={joiner.id: now.cluster.network.rpc(joiner.id)}
                )
            ) as there:
                assert there.decrypt("early", ciphertext, timeout=patient(10)).plaintext == b"before"
            assert_crosses_only_under_qkd(now, now.observer.wait_agreement().active_root)


@pytest.mark.soak(reason="a simulated test checks the same rule")
@DECLARED
def test_two_nodes_at_one_kme_have_no_qkd_grade(make_world, declared):
    one_link = example("one-link")
    west = replace(one_link, nodes=one_link.nodes[:2], kmes=one_link.kmes[:1], links=[])
    # A KME that relays also delivers keys to two of its own SAEs.
    with make_world(topology=west, declared=declared, overrides={"kme": {"network": {}}}) as world:
        world.observer.wait_root(1)
        assert {rotate_under(world, leader).grade for leader in world.nodes} == {Grade.PQC}


@pytest.mark.soak(reason="a simulated test checks the same rule")
@DECLARED
def test_the_strictest_policy_holds_under_a_lenient_leader(make_world, declared):
    lenient = {"west-1": {"root": {"policy": "prefer_qkd", "fallback_after_ms": 0}}}
    with make_world(topology=example("one-link"), declared=declared, overrides=lenient) as world:
        [epoch] = {status.root.epoch for status in world.observer.wait_root(1, Grade.QKD_PQC).values()}
        world.lead("west-1")
        assert world.operator.get_topology().root_policy is RootPolicy.REQUIRE_QKD
        world.cluster.kmes["kme-east"].kill()
        world.operator.rotate_root(expected_epoch=epoch)

        def waits():
            status = world.observer.status("west-1")
            assert status.root.epoch == epoch, status.root
            if "LINK_DOWN" not in status.seeding:
                raise NotYet(status.seeding)

        wait_for("the leader to report that it waits", waits, 30)
        world.cluster.start_members(["kme-east"])
        seen = world.observer.wait_root(epoch + 1)
        assert {status.root.grade for status in seen.values()} == {Grade.QKD_PQC}
