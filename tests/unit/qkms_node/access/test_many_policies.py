"""A change of access costs the same however many policies there are, and decisions stay those of all rules."""

import json
import random
import subprocess
import sys
from contextlib import nullcontext
from itertools import product
from unittest.mock import Mock

import pytest

from ledgers.ledger_world import LedgerWorld, request, seeded
from qkms_node.access import rule_warnings, rules
from qkms_node.access.guard import Guard
from qkms_node.access.policy import Call, explain
from qkms_node.access.rule_warnings import SLICE, RuleWarnings
from qkms_node.config.sections import Rule
from qkms_node.errors import QkmsError
from qkms_node.ledger import commands as c
from qkms_node.ledger.access.records import RuleRecord
from qkms_node.ledger.access.rules import MAX_RECORDS
from qkms_node.ledger.members.cluster_version import RELEASE_0_3, RELEASE_0_4
from qkms_node.ledger.store.access import RECENT
from qkms_node.ledger.store.snapshot import restore, snapshot

NAMES = ("ab", "aba", "b", "bab")
PATTERNS = (*NAMES, "*", "a*", "*b", "ab*ba", "a*a", "*a*", "b*a*b")
ACTIONS = ("crypto.encrypt", "keys.get")
CREATORS = {"alice.key": "alice", "missing": None}
CONFIGURED = (Rule(principals=("b*",), actions=("keys.get",), keys=("*",)),)
INEFFECTIVE = RuleRecord(("crypto.decrypt",), ("keys/payments",))


def with_services(count, version=RELEASE_0_4):
    world = LedgerWorld()
    world.do(c.RaiseVersion(version))
    for number in range(count):
        name = f"s{number}"
        assert world.do(c.CreatePolicy(request(), name, "", (RuleRecord(ACTIONS, (name,)),))).changed
        assert world.do(c.CreateRole(request(), name, "", (f"spiffe://*/service/{name}",), (name,))).changed
    return world


def draw_change(rng):
    def some(values):
        return tuple(rng.choices(values, k=rng.randint(1, 2)))

    name, context = rng.choice("pqr"), rng.choice([(), (), ("tenant",)])
    allow = RuleRecord(some(ACTIONS), some(("*", *CREATORS)), context_keys=context, own_keys=rng.random() < 0.3)
    records = some((allow, allow, allow, RuleRecord(some(ACTIONS), ("missing",), "deny")))
    role = some(PATTERNS), some("pqr")
    grant = rng.choice(NAMES), some(ACTIONS), some(tuple(CREATORS)), context, rng.randint(1, 30)
    return rng.choice(
        [
            c.CreatePolicy(request(), name, "", records),
            c.UpdatePolicy(request(), name, 0, "", records),
            c.DeletePolicy(request(), name, 0),
            c.CreateRole(request(), name, "", *role),
            c.UpdateRole(request(), name, 0, "", *role),
            c.DeleteRole(request(), name, 0),
            c.CreateGrant(request(principal=rng.choice(NAMES)), name, *grant),
            c.RevokeGrant(request(), name),
        ]
    )


def is_allowed(guard, call):
    try:
        guard.require(call.principal, call.action, call.key_id, call.context_keys)
    except QkmsError:
        return False
    return True


@pytest.mark.parametrize("seed", range(3))
def test_decisions_after_random_changes_are_those_of_all_rules(seed):
    rng = random.Random(seed)
    world = seeded()
    world.do(c.RaiseVersion(RELEASE_0_4))
    world.create("alice.key")
    guard = Guard(CONFIGURED, (), lambda: nullcontext(world.state))
    fixed = rules.compile_configured(CONFIGURED)
    for step in range(120):
        if not world.do(draw_change(rng)).changed:
            continue
        if step % 10 == 0:
            world.state = restore(snapshot(world.state))
        every = rules.compile_rules(fixed, (), world.state)
        for name, action, key_id, context in product(NAMES, ACTIONS, CREATORS, ((), ("tenant",))):
            call = Call(name, action, key_id, frozenset(context), creator=CREATORS[key_id])
            expected = explain(every, call, world.state.time_ms)
            assert guard.explain(call) == expected
            assert is_allowed(guard, call) == expected.decision.allowed


def test_older_cluster_versions_keep_their_limit():
    world = with_services(MAX_RECORDS, RELEASE_0_3)
    more = c.CreatePolicy(request(), "more", "", ()), c.CreateRole(request(), "more", "", ("a",), ("s0",))
    assert [world.do(command).code for command in more] == ["QUOTA_EXCEEDED"] * 2
    world.do(c.RaiseVersion(RELEASE_0_4))
    assert all(world.do(command).changed for command in more)


def test_a_change_compiles_and_checks_only_what_it_concerns(monkeypatch):
    world = with_services(RECENT + 1)
    guard = Guard((), (), lambda: nullcontext(world.state))
    warnings = RuleWarnings((), (), lambda: nullcontext(world.state))
    monkeypatch.setattr(rules, "_rule", compiled := Mock(wraps=rules._rule))
    monkeypatch.setattr(rule_warnings, "_check_record", checked := Mock(wraps=rule_warnings._check_record))
    assert not warnings.collect()
    assert checked.call_count == SLICE
    while warnings.advance():
        pass
    checked.reset_mock()

    world.do(c.UpdatePolicy(request(), "s7", 0, "", (RuleRecord(ACTIONS, ("new",)), INEFFECTIVE)))
    guard.require("spiffe://example/service/s7", "keys.get", "new")
    assert len(warnings.collect()) == 1
    assert (compiled.call_count, checked.call_count) == (2, 1)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_warnings_follow_changes_that_they_have_missed(is_replaced):
    world = with_services(1)
    warnings = RuleWarnings((), (), lambda: nullcontext(world.state))
    world.do(c.CreatePolicy(request(), "gone", "", (INEFFECTIVE,)))
    assert warnings.collect()
    world.do(c.DeletePolicy(request(), "gone", 0))
    world.do(c.CreatePolicy(request(), "new", "", (INEFFECTIVE,)))
    if is_replaced:
        world.state = restore(snapshot(world.state))
    for _ in range(0 if is_replaced else RECENT):
        world.do(c.UpdatePolicy(request(), "s0", 0, "", ()))
    assert [each.partition(":")[0] for each in warnings.collect()] == ["policies/new"]


@pytest.mark.slow
def test_the_benchmark_runs():
    command = [sys.executable, "-m", "qkms_chaos", "bench-policies", "--services", "3", "--json"]
    result = subprocess.run(command, capture_output=True, check=True)
    assert [each["services"] for each in json.loads(result.stdout)["ledgers"]] == [3]
