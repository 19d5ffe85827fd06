"""A restore to an earlier time undoes the damage, keeps the defence, and accounts for every later record."""

import random

import pytest

from ledgers.audit_replay import begin, change_key, save
from ledgers.ledger_world import request
from qkms.audit import Head, fields_of
from qkms.v1 import cluster_pb2 as pb
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.store.references import missing_record
from qkms_node.service.restore import plan
from qkms_node.service.restore.later import is_needed, replay_until
from qkms_node.service.restore.replay.records import Tail

ALLOW, DENY = (RuleRecord(("crypto.decrypt",), ("*",), effect) for effect in ("allow", "deny"))


def go_back(backup, world, until_ms, skipped=()):
    tail = Tail(Head(backup.audit_length, backup.audit_head), is_needed)
    tail.extend(world.state.audit)
    findings, later = replay_until(backup, tail.kept, until_ms, skipped, world.time_ms)
    assert not missing_record(backup)
    report = pb.RestoreReport()
    plan._fill_later(report, until_ms, later, tail)
    return findings, report


def list_rules(state, principal):
    roles = (role for role in state.roles.values() if principal in role.principals)
    return {rule.effect for role in roles for name in role.policies for rule in state.policies[name].rules}


@pytest.mark.parametrize("limit", [3, 10_000])
def test_every_later_record_is_listed_or_counted_and_only_compromises_stay(limit, monkeypatch):
    monkeypatch.setattr(plan, "MAX_LISTED", limit)
    for seed in range(25):
        draw = random.Random(seed)
        world = begin(12)
        world.create()
        for _ in range(draw.randrange(10)):
            change_key(world, draw)
        backup = save(world)
        before = save(world)
        until_ms = world.state.time_ms + 1
        for _ in range(30):
            change_key(world, draw)
        _, report = go_back(backup, world, until_ms)
        later = [each for each in map(fields_of, world.state.audit) if each["time_ms"] >= until_ms]
        assert len(report.later) + sum(report.later_counts.values()) == len(later) > 0, seed
        marked = {each["resource"] for each in later if each["method"] == "compromise_version"}
        for (key_id, number), old in before.versions.items():
            new = backup.versions[key_id, number]
            if f"keys/{key_id}/versions/{number}" in marked:
                assert (bool(new.compromise_ms), new.wrapped) == (True, old.wrapped), seed
            else:
                assert new == old, seed


def test_later_denies_are_added_and_nothing_else_changes_in_roles():
    world = begin(12)
    world.do(c.CreatePolicy(request(), "use", "", (ALLOW,)))
    world.do(c.CreatePolicy(request(), "old-ban", "", (DENY,)))
    world.do(c.CreateRole(request(), "users", "", ("app", "thief"), ("use",)))
    world.do(c.CreateRole(request(), "banned", "", ("former",), ("old-ban",)))
    backup = save(world)
    again = save(world)
    until_ms = world.state.time_ms + 1
    world.do(c.DeleteRole(request(), "users", 0))
    world.do(c.DeleteRole(request(), "banned", 0))
    world.do(c.CreateRole(request(), "backdoor", "", ("friend",), ("use",)))
    world.do(c.CreatePolicy(request(), "ban", "", (DENY,)))
    world.do(c.CreateRole(request(), "out", "", ("thief",), ("ban",)))
    world.do(c.DeleteRole(request(), "out", 0))
    _, report = go_back(backup, world, until_ms)
    found = {name: list_rules(backup, name) for name in ("app", "thief", "former", "friend")}
    assert found == {"app": {"allow"}, "thief": {"allow", "deny"}, "former": {"deny"}, "friend": set()}
    [kept] = [each for each in report.later if each.kept]
    assert (kept.resource, "3 later changes are undone" in report.warnings[0]) == ("roles/out", True)
    go_back(again, world, until_ms, {kept.number})
    assert list_rules(again, "thief") == {"allow"}


@pytest.mark.parametrize("rotates", [True, False])
def test_key_whose_primary_is_compromised_later_is_rotated_or_named(rotates):
    world = begin(12)
    world.create()
    backup = save(world)
    until_ms = world.state.time_ms + 1
    world.do(c.CompromiseVersion(request(), "payments", 1, "stolen"))
    if rotates:
        world.rotate(1)
    findings, _ = go_back(backup, world, until_ms)
    assert (findings.rotations, len(findings.unapplied)) == (({"payments": 1}, 0) if rotates else ({}, 1))
