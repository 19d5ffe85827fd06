"""A restore keeps the root policy and the preferred site, or says that it cannot."""

import pytest

from ledgers.audit_replay import begin, save
from ledgers.ledger_world import HOUR_MS, NODES, request
from qkms_node.keys.grade import Grade
from qkms_node.ledger import commands as c
from qkms_node.ledger.members.records import MemberRecord, MemberRole
from qkms_node.ledger.sites.records import AttachmentRecord, DeclarationRecord, RootPolicy
from qkms_node.ledger.sites.topology import get_declaration, read_topology
from qkms_node.ledger.store.snapshot import snapshot
from qkms_node.service.keys.rotation_steps import choose_step
from qkms_node.service.restore.leftovers import note_preferences
from qkms_node.service.restore.replay.findings import Findings

PQC, PREFER, REQUIRE = RootPolicy


def build(version, configured, site, **declared):
    world = begin(version)
    for node in NODES:
        world.state.members[node] = MemberRecord(node, "raft", "rpc", node, MemberRole.VOTER)
        world.do(c.ReportAttachment(AttachmentRecord(node, configured)))
    assert world.do(c.DeclareTopology(request(), DeclarationRecord({site: NODES}, **declared))).changed
    return world


def restore_into(world, backup):
    world.do(c.RestorePart("r", 0, tuple(snapshot(backup)), {1: b"commitment-1"}), HOUR_MS)
    assert world.do(c.FinishRestore(request(), "r", 1, "node-1", NODES, True, world.time_ms)).changed


@pytest.mark.parametrize(
    ("configured", "site", "kept", "by_hand"),
    [
        (PREFER, "north", (REQUIRE, "north"), 0),
        (PQC, "south", (None, ""), 2),
    ],
)
def test_policy_and_site_are_kept_or_reported(configured, site, kept, by_hand):
    backup = save(build(12, PREFER, "north", root_policy=REQUIRE, preferred_site="north"))
    new = build(12, configured, site)
    findings = Findings()
    note_preferences(backup, read_topology(new.state), [], 0, findings)
    restore_into(new, backup)
    declared = get_declaration(new.state)
    assert (declared.root_policy, declared.preferred_site) == kept
    assert (len(findings.applied), len(findings.unapplied)) == (2 - by_hand, by_hand)


def test_an_automatic_rotation_waits_for_the_new_root():
    lost, new = begin(12), begin(12)
    lost.create()
    restore_into(new, save(lost))
    assert choose_step(new.state, new.state.keys["payments"], 1, new.time_ms) is None
    new.root(2, Grade.PQC)
    assert choose_step(new.state, new.state.keys["payments"], 1, new.time_ms) is not None
