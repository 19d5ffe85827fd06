"""The topology in the ledger, and what it demands of members and roots."""

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from ledgers.ledger_world import request
from ledgers.sites_world import attach, declare, envelope, found, link, stage
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.cluster_version import SITES, required_version
from qkms_node.ledger.sites.records import DeclarationRecord, LinkRecord, RootPolicy
from qkms_node.ledger.sites.topology import read_topology
from qkms_node.ledger.store.snapshot import digest


def refuse(world, command, code, text=""):
    before = digest(world.state)
    outcome = world.do(command)
    assert (outcome.code, text in outcome.message) == (code, True), outcome.message
    assert digest(world.state) == before


def add(node, **place):
    return c.AddMember(request(), node, f"{node}:1", f"{node}:2", node, **place)


def two_sites(**options):
    """a1 and a2 in the site a, b1 in b, and an active root that took the obvious path."""
    world = found("a1", "a2", "b1", **options)
    assert world.do(declare(world, {"a": "a1 a2", "b": "b1"}, links=(link("a", "b"),))).changed
    world.do(stage(world, "a1", "b1"))
    world.do(c.RecordDirectHop(1, "a1", "a2"))
    world.confirm(1, "a1", "a2", "b1")
    assert world.do(c.ActivateRoot(1)).changed
    return world


@pytest.mark.parametrize("version", [20, 21])
def test_from_version_21_on_no_leader_can_lower_the_grade_under_require_qkd(version):
    world = two_sites(version=version)
    one_site = {"a": "a1 a2 b1"}
    assert world.do(declare(world, one_site, root_policy=RootPolicy.REQUIRE_QKD)).changed
    if version == 21:
        refuse(world, stage(world, "a1", "a2", "b1", grade=Grade.PQC), "SHARE_BELOW_GRADE", "policy")
        world.do(declare(world, one_site, root_policy=RootPolicy.PREFER_QKD))
    assert world.do(stage(world, "a1", "a2", "b1", grade=Grade.PQC)).changed


def test_nodes_share_a_site_only_if_id_and_certificate_of_their_kme_are_equal():
    world = found("n1", "n2", "n3", "n4")
    for node, identity in (("n1", "cert-1 Alice"), ("n2", "cert-1 Alice"), ("n3", "cert-3 Alice")):
        world.do(attach(node, identity, kmes=["kme"]))
    assert read_topology(world.state).sites == {"kme": ("n1", "n2"), "n3": ("n3",), "n4": ("n4",)}


def test_nodes_between_which_a_kme_reports_a_link_never_share_a_site():
    world = found("n1", "n2", "n3")
    for node in ("n1", "n2"):
        world.do(attach(node, "clone"))
    world.do(attach("n3", "clone", links={"n2": "kme"}))
    assert list(read_topology(world.state).sites.values()) == [("n1", "n2"), ("n3",)]


def test_a_discovered_site_never_takes_the_name_of_a_declared_one():
    world = found("n1", "paris")
    world.do(declare(world, {"paris": "n1"}))
    world.do(attach("paris", kmes=["paris"]))
    assert not read_topology(world.state).share_site("n1", "paris")


def test_the_policy_is_the_strictest_of_the_custodians_unless_one_is_declared():
    world = found("n1", "n2", witnesses=["w"])
    world.do(attach("w", policy=RootPolicy.REQUIRE_QKD))
    world.do(attach("n1", policy=RootPolicy.PQC_ONLY))
    assert read_topology(world.state).root_policy is RootPolicy.PQC_ONLY
    world.do(attach("n2", policy=RootPolicy.REQUIRE_QKD))
    refuse(world, stage(world, "n1", "n2", grade=Grade.PQC), "SHARE_BELOW_GRADE", "policy")
    world.do(declare(world, {}, root_policy=RootPolicy.PREFER_QKD))
    assert world.do(stage(world, "n1", "n2", grade=Grade.PQC)).changed


@pytest.mark.parametrize(
    ("sites", "fields", "text"),
    [
        ({"a": "n1 n2", "b": "n2"}, {}, "n2 is listed twice"),
        ({"a": "n1 n9"}, {}, "n9 is not a member"),
        ({"A!": "n1"}, {}, "must be 1 to 63"),
        ({"a": "n1"}, {"links": ()}, "n2 needs a site"),
        ({"a": "n1 n2"}, {"links": (link("a", "b"),)}, "needs the site b"),
        ({"a": "n1 n2"}, {"links": (link("a", "a"),)}, "joins a site to itself"),
        ({"a": "n1", "b": "n2"}, {"links": (link("a", "b"), link("b", "a"))}, "declared twice"),
        ({"a": "n1"}, {"preferred_site": "b"}, "preferred site b"),
    ],
)
def test_a_declaration_that_does_not_fit_changes_nothing(sites, fields, text):
    world = found("n1", "n2")
    refuse(world, declare(world, sites, **fields), "TOPOLOGY_INVALID", text)


def test_a_declared_link_joins_only_the_nodes_that_have_its_kmes():
    world = found("a1", "a2", "b1", "c1")
    links = (LinkRecord(("a", "b"), ("x", "west")), LinkRecord(("c", "b"), ("y", "east")))
    world.do(declare(world, {"a": "a1 a2", "b": "b1", "c": "c1"}, links=links))
    world.do(attach("a2"))
    topology = read_topology(world.state)
    assert [list(topology.find_declared_links("b1", peer)) for peer in ("a1", "a2", "c1")] == [
        ["west"],
        [],
        ["east"],
    ]
    assert not topology.may_have_link("a1", "c1")


def test_a_key_with_one_kme_at_both_ends_counts_only_on_a_declared_link():
    world = found("n1", "n2")
    refuse(world, stage(world, "n1", "n2", ends=("kme", "kme")), "SHARE_BELOW_GRADE", "no QKD key")
    world.do(declare(world, {"a": "n1", "b": "n2"}, links=(link("a", "b"),)))
    [hop] = world.do(stage(world, "n1", "n2", ends=("kme", "kme"))).root.path
    assert (hop.sender_site, hop.receiver_site, hop.declared) == ("a", "b", True)


def test_no_envelope_without_a_qkd_key_enters_a_qkd_epoch_even_within_a_site():
    world = two_sites()
    world.do(stage(world, "a1", "b1"))
    refuse(world, c.ReplaceEnvelope(2, envelope("a1", "a2", "")), "SHARE_BELOW_GRADE")


def test_a_majority_in_one_site_activates_nothing_and_learners_do_not_count():
    world = two_sites()
    world.do(add("b2", site="b"))
    world.do(c.RegisterNode("b2", b"m", b"x"))
    world.do(stage(world, "a1", "b1"))
    world.confirm(2, "a1", "b2")
    refuse(world, c.ActivateRoot(2), "NOT_CONFIRMED", "1 of 2 confirmations")
    world.do(c.RejectEnvelope(2, "b2", b"", "lost"))
    world.confirm(2, "a2")
    refuse(world, c.ActivateRoot(2), "NOT_CONFIRMED", "two sites")
    world.confirm(2, "b1")
    assert world.do(c.ActivateRoot(2)).changed


def test_an_envelope_is_replaced_only_by_a_holder_that_has_seen_it():
    world = two_sites()
    first = world.do(stage(world, "a1", "b1")).root.shares["b1"]
    second = c.ReplaceEnvelope(2, envelope("a2", "b1", "other"))
    assert not world.do(second).changed
    assert world.do(replace(second, replaces=first.sealed)).changed
    assert not world.do(c.ReplaceEnvelope(2, envelope("a1", "b1", "late"), first.sealed)).changed
    assert [hop.sender for hop in world.state.roots[2].path] == ["a1", "a2"], "both crossed"


def test_moving_a_node_that_got_the_root_without_qkd_requests_a_new_one():
    world = two_sites()
    world.do(declare(world, {"renamed": "a1 a2", "b": "b1"}))
    assert not world.state.root_needed
    world.do(declare(world, {"a": "a1", "b": "a2 b1"}))
    assert world.state.root_needed


def test_a_learner_is_promoted_only_with_the_root():
    world = two_sites()
    refuse(world, add("new"), "TOPOLOGY_INVALID", "needs a site")
    world.do(add("new", site="a"))
    refuse(world, add("new", site="b"), "MEMBER_EXISTS", "in site a")
    world.do(c.RegisterNode("new", b"m", b"x"))
    refuse(world, c.PromoteMember(request(), "new", True), "MEMBER_NOT_READY", "does not hold root epoch 1")
    world.confirm(1, "new")
    assert world.do(c.PromoteMember(request(), "new", True)).changed
    world.do(c.RemoveMember(request(), "new"))
    assert "new" not in world.state.roots[1].confirmed, "a node that returns under this id holds nothing"


def test_a_learner_that_continues_alone_needs_no_root():
    world = two_sites()
    world.do(add("new", site="a"))
    world.do(c.RegisterNode("new", b"m", b"x"))
    assert world.do(c.PromoteMember(request(), "new")).changed


def test_nothing_leads_a_root_or_leadership_to_a_witness():
    world = two_sites()
    world.do(add("w", site="a", witness=True))
    refuse(world, c.PromoteMember(request(), "w"), "MEMBER_NOT_READY", "not joined")
    world.do(attach("w"))
    assert world.do(c.PromoteMember(request(), "w")).changed
    assert not world.do(declare(world, {"a": "a1 a2 w", "b": "b1"}, links=(link("a", "b"),))).changed
    refuse(world, c.RegisterNode("w", b"m", b"x"), "NOT_A_VOTER")
    refuse(world, c.RecordDirectHop(1, "a1", "w"), "SHARE_BELOW_GRADE")
    assert not world.do(c.ReplaceEnvelope(1, envelope("b1", "w", "key"))).changed
    refuse(world, c.TransferLeadership(request(), "w", "a1"), "MEMBER_NOT_READY", "witness")
    assert world.do(stage(world, "a1", "b1")).root.voters == ("a1", "a2", "b1")
    world.do(c.RemoveMember(request(), "w"))
    assert not world.state.root_needed, "it knows no root"


def test_the_last_custodian_stays_and_a_former_holder_becomes_no_witness():
    world = found("n1", witnesses=["w"])
    refuse(world, c.RemoveMember(request(), "n1"), "LAST_VOTER", "no witness")
    world = found("n1", "n2")
    refuse(world, c.BootstrapTopology(DeclarationRecord(witnesses=("n2",))), "TOPOLOGY_INVALID", "held a root")


def test_a_cluster_without_sites_follows_the_rules_of_its_release():
    world = found("n1", "n2", "n3", version=5)
    plain = {"n2": replace(envelope("n1", "n2", "key"), ends=UNSET)}
    command = replace(stage(world, "n1"), shares=plain, qkd_key_ids=("key",))
    assert required_version(command) == 1
    assert b"ends" not in c.encode_command(command)
    assert b"path" not in c.encode_outcome(world.do(command))
    assert not world.do(c.ReplaceEnvelope(1, envelope("n1", "n3", "other"))).changed


@pytest.mark.parametrize(
    "command",
    [
        add("n", site="a"),
        add("n", witness=True),
        attach("n"),
        c.PromoteMember(request(), "n", True),
        c.BootstrapTopology(DeclarationRecord()),
        c.DeclareTopology(request(), DeclarationRecord()),
        c.RecordDirectHop(1, "a", "b"),
        c.ReplaceEnvelope(1, envelope("a", "b", "key")),
        stage(found("a", "b"), "a", "b"),
    ],
)
def test_commands_with_sites_wait_for_their_cluster_version(command):
    assert required_version(command) == SITES


def test_a_hop_of_another_root_with_the_same_number_is_not_recorded():
    """As when a restore replaces the first epoch of a new cluster while a node is passing that on."""
    world = two_sites()
    world.do(c.RaiseVersion(9))
    refuse(world, c.RecordDirectHop(1, "a2", "a1", b"another"), "EPOCH_NOT_FOUND")
    assert world.do(c.RecordDirectHop(1, "a2", "a1", world.state.roots[1].commitment)).changed
