"""Stored and configured rules that can match nothing are reported, and allow no more than before."""

from contextlib import nullcontext

from ledgers.ledger_world import LedgerWorld, request
from qkms_node.access import rule_warnings
from qkms_node.access.guard import Guard
from qkms_node.access.rule_warnings import MAX_WARNINGS, RuleWarnings, check_configured
from qkms_node.config.sections import Rule
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord

INEFFECTIVE = RuleRecord(("crypto.decrypt",), ("keys/payments",))


def test_configured_rules_are_named_by_field():
    rules = [
        Rule(principals=("*",), actions=("*",), keys=("*",)),
        Rule(principals=(), actions=("decrypt",), keys=()),
    ]
    assert [warning.partition(":")[0] for warning in check_configured(rules, ["root "])] == [
        "access.admin",
        *(f"access.rules[1].{field}" for field in ("principals", "actions", "keys")),
    ]


def test_stored_rules_are_reported_until_corrected():
    world = LedgerWorld()
    warnings = RuleWarnings((), (), lambda: nullcontext(world.state))
    assert not warnings.collect()
    world.do(c.CreatePolicy(request(), "p", "", (INEFFECTIVE,)))
    world.do(c.CreateRole(request(), "r", "", ("alice", "bob\r"), ("p",)))
    world.do(c.CreateTenant(request(), "t", "", ("bob/",), 0, 0, 1))
    assert warnings.collect() == (
        "policies/p: rules[0].keys: 'keys/payments' matches no key; did you mean 'payments'?",
        "roles/r: principals: 'bob\\r' matches no principal; did you mean 'bob'?",
        "tenants/t: principals: 'bob/' matches no principal; did you mean 'bob'?",
    )
    assert not Guard((), view=lambda: nullcontext(world.state)).allows("alice", "crypto.decrypt", "payments")
    world.do(c.UpdatePolicy(request(), "p", 0, "", (RuleRecord(("crypto.decrypt",), ("payments",)),)))
    assert len(warnings.collect()) == 2


def test_warnings_are_bounded_and_a_policy_is_checked_once(monkeypatch):
    world = LedgerWorld()
    warnings = RuleWarnings((), (), lambda: nullcontext(world.state))
    world.do(c.CreatePolicy(request(), "p", "", (INEFFECTIVE,) * (MAX_WARNINGS + 3)))
    first = warnings.collect()
    assert first[MAX_WARNINGS].startswith("3 more")
    monkeypatch.delattr(rule_warnings, "find_problems")
    world.do(c.CreateRole(request(), "r", "", ("alice",), ("p",)))
    assert warnings.collect() == warnings.collect() == first
