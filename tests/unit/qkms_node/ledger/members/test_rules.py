"""Member records: members are added once and promoted after joining; each token yields one certificate."""

import hashlib

import pytest

from ledgers.ledger_world import HOUR_MS, NODES, LedgerWorld, request, share
from ledgers.members_world import TOKEN, adding, founder
from ledgers.members_world import world as world
from qkms_node.consensus.model import change_rules
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.members import rules
from qkms_node.ledger.members.records import MemberRole
from qkms_node.ledger.records import EventType
from qkms_node.ledger.store.snapshot import digest, restore, snapshot

CSR = hashlib.sha256(b"csr").digest()


def redeeming(csr: bytes = CSR, token: bytes = TOKEN, node_id: str = "node-4", tag: str = "") -> c.RedeemToken:
    return c.RedeemToken(request(tag), node_id, token, csr, b"certificate for " + csr[:4])


def joined(world: LedgerWorld, node_id: str = "node-4") -> None:
    world.do(adding(node_id))
    world.do(c.RegisterNode(node_id, b"m", b"x"))


def test_founding_members_are_recorded_only_once(world: LedgerWorld) -> None:
    assert not world.do(c.BootstrapMembers((founder("other"),))).changed
    assert set(world.state.members) == set(NODES)


def test_founding_members_are_recorded_before_others_can_be_added() -> None:
    """Otherwise the leader would treat the single record as complete, and remove all other members."""
    for command in (adding(), c.RemoveMember(request(), "node-1")):
        assert LedgerWorld().do(command).code == "NOT_FOUNDED"


def test_repeated_and_reordered_requests_add_a_member_once(world: LedgerWorld) -> None:
    first = world.do(adding(tag="a"))
    assert (first.changed, first.member and first.member.role) == (True, MemberRole.LEARNER)
    world.do(c.RemoveMember(request(), "node-4"))
    again = world.do(adding(tag="a"))
    assert again.replayed
    assert "node-4" not in world.state.members


def test_a_member_may_be_recorded_without_a_token(world: LedgerWorld) -> None:
    assert world.do(adding(token=b"")).changed
    assert world.do(adding(token=b"")).note == "already a member"
    assert not world.state.join_tokens


def test_adding_a_member_again_only_replaces_its_token(world: LedgerWorld) -> None:
    world.do(adding())
    before = world.state.members
    assert world.do(adding(token=bytes(32))).changed
    assert world.state.members == before
    assert world.do(redeeming()).code == "JOIN_TOKEN_INVALID"
    assert world.do(redeeming(token=bytes(32))).changed
    assert not world.do(adding(token=b"")).changed


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (adding("node-1", host="elsewhere"), "MEMBER_EXISTS"),
        (adding("node-4", host="node-1"), "MEMBER_EXISTS"),
        (c.PromoteMember(request(), "node-9"), "MEMBER_NOT_FOUND"),
        (c.RemoveMember(request(), "node-9"), "MEMBER_NOT_FOUND"),
        (c.TransferLeadership(request(), "node-9", "node-1"), "MEMBER_NOT_FOUND"),
    ],
)
def test_invalid_changes_are_refused(world: LedgerWorld, command: c.AnyCommand, code: str) -> None:
    before = digest(world.state)
    assert world.do(command).code == code
    assert digest(world.state) == before


def test_only_a_learner_that_has_joined_is_promoted(world: LedgerWorld) -> None:
    world.do(adding())
    assert world.do(c.PromoteMember(request(), "node-4")).code == "MEMBER_NOT_READY"
    world.do(c.RegisterNode("node-4", b"m", b"x"))
    assert world.do(c.PromoteMember(request(), "node-4")).changed
    assert not world.do(c.PromoteMember(request(), "node-4")).changed
    assert world.state.events[-1].type is EventType.MEMBER_CHANGED


def test_limits_match_the_raft_engine(world: LedgerWorld) -> None:
    assert (rules.MAX_VOTERS, rules.MAX_MEMBERS) == (
        change_rules.MAX_VOTERS,
        change_rules.MAX_MEMBERS,
    )
    for number in range(4, rules.MAX_MEMBERS + 1):
        joined(world, f"node-{number}")
        refused = world.do(c.PromoteMember(request(), f"node-{number}"))
        assert refused.code == ("MEMBER_LIMIT" if number > rules.MAX_VOTERS else "")
    assert world.do(adding("one-more")).code == "MEMBER_LIMIT"


def test_the_last_voter_cannot_be_removed(world: LedgerWorld) -> None:
    joined(world)
    for node in NODES[1:]:
        assert world.do(c.RemoveMember(request(), node)).changed
    assert world.do(c.RemoveMember(request(), "node-1")).code == "LAST_VOTER"
    assert world.do(c.TransferLeadership(request(), "", "node-1")).code == "LAST_VOTER"


def test_removing_a_member_requests_a_new_root(world: LedgerWorld) -> None:
    world.do(adding("node-4"))
    assert world.do(c.RemoveMember(request(), "node-4")).changed
    needed = [world.state.root_needed]
    assert world.do(c.RemoveMember(request(), "node-3")).changed
    needed.append(world.state.root_needed)
    assert needed == [False, True], "the first one never joined, so it does not know the root"
    assert "node-3" not in world.state.nodes
    assert "node-3" not in world.state.roots[1].shares
    assert world.do(c.RegisterNode("node-3", b"m", b"x")).code == "NOT_A_MEMBER"


def test_an_epoch_seeded_for_a_removed_voter_is_refused(world: LedgerWorld) -> None:
    world.do(c.RemoveMember(request(), "node-3"))
    assert world.stage(2).code == "EPOCH_CONFLICT"


def test_an_epoch_staged_before_a_removal_does_not_count_as_the_new_one(world: LedgerWorld) -> None:
    assert world.stage(2).changed
    world.do(c.RemoveMember(request(), "node-3"))
    world.confirm(2, "node-1", "node-2")
    assert world.do(c.ActivateRoot(2)).changed
    assert world.state.root_needed


def test_a_later_member_confirms_an_epoch_with_its_own_envelope(world: LedgerWorld) -> None:
    joined(world)
    assert world.confirm(1, "node-4")[0].code == "NOT_A_VOTER"
    assert world.do(c.ReplaceEnvelope(1, share("node-4", qkd_key_id="q-later"))).changed
    assert world.confirm(1, "node-4")[0].changed
    assert world.state.roots[1].voters == NODES
    assert world.state.roots[1].grade is Grade.QKD_PQC


def test_a_leadership_transfer_is_kept_until_it_is_settled(world: LedgerWorld) -> None:
    asked = world.do(c.TransferLeadership(request("t"), "node-2", "node-1"))
    assert asked.changed
    assert world.do(c.TransferLeadership(request("t"), "node-2", "node-1")).replayed
    wish = world.state.handovers[rules.HANDOVER]
    assert (wish.target, wish.revision) == ("node-2", asked.revision)
    assert not world.do(c.SettleHandover(wish.revision - 1)).changed
    assert world.do(c.SettleHandover(wish.revision)).changed
    assert not world.do(c.TransferLeadership(request(), "node-1", "node-1")).changed
    joined(world)
    assert world.do(c.TransferLeadership(request(), "node-4", "node-1")).code == "MEMBER_NOT_READY"


def test_a_token_yields_one_certificate_for_one_request(world: LedgerWorld) -> None:
    world.do(adding())
    first = world.do(redeeming(tag="r"))
    assert first.certificate == b"certificate for " + CSR[:4]
    assert world.do(redeeming(tag="r")).certificate == first.certificate
    later = world.do(redeeming())
    assert (later.certificate, later.changed) == (first.certificate, False)
    assert world.do(redeeming(csr=bytes(32))).code == "JOIN_TOKEN_USED"


def test_a_token_is_bound_to_one_node_and_expires(world: LedgerWorld) -> None:
    world.do(adding())
    joined(world, "node-5")
    assert world.do(redeeming(node_id="node-5", token=CSR)).code == "JOIN_TOKEN_INVALID"
    assert world.do(redeeming(), later_ms=HOUR_MS + 1).code == "JOIN_TOKEN_EXPIRED"
    assert world.do(c.AdvanceTime(), later_ms=25 * HOUR_MS).code == ""
    assert world.do(redeeming()).code == "JOIN_TOKEN_INVALID"
    assert world.state.join_tokens == {}


def test_a_newer_token_is_not_dropped_with_an_older_one(world: LedgerWorld) -> None:
    world.do(adding())
    world.do(adding(token=bytes(32)), later_ms=HOUR_MS)
    world.do(c.AdvanceTime(), later_ms=24 * HOUR_MS)
    assert world.state.join_tokens["node-4"].token_hash == bytes(32)


def test_snapshots_contain_members_tokens_and_transfers(world: LedgerWorld) -> None:
    world.do(adding())
    world.do(c.TransferLeadership(request(), "", "node-1"))
    again = restore(snapshot(world.state))
    assert (again.members, again.join_tokens) == (world.state.members, world.state.join_tokens)
    assert digest(again) == digest(world.state)
