"""Any file leads from any state to its own, and no moment in between allows what both refuse."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import product

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from qkms_client import AccessRole, Grade, Key, Policy, Rule
from qkms_client.setup.fields import FIELDS, kind_of, read_record
from qkms_client.setup.planning import plan_setup
from qkms_client.setup.reading import Setup
from qkms_node.access import policy

NOW = datetime(2027, 1, 1, tzinfo=UTC)
BLANK = {
    "policies": Policy("", "", (), None, None, "", 0),
    "roles": AccessRole("", "", (), (), None, None, "", 0),
    "keys": Key("", "AES_256_GCM", 1, 1, NOW, Grade.UNSPECIFIED, timedelta(seconds=30), {}, "", 0),
}
CALLS = [
    policy.Call(*each)
    for each in product(("a", "ab", "b"), ("crypto.encrypt", "crypto.lease"), "kl", map(frozenset, ("", "x", "y")))
]


def some(*values, least=1):
    return st.lists(st.sampled_from(values), min_size=least, max_size=2, unique=True).map(sorted).map(tuple)


RULES = st.builds(Rule, some("crypto.*", "crypto.encrypt", "crypto.lease"), some("*", "k", "l"), st.booleans())
KEYS = st.fixed_dictionaries({"allow_leases": st.booleans(), "required_context": some("x", "y", least=0)})


@st.composite
def states(draw):
    names = draw(st.lists(st.sampled_from(["policies/s.1", "policies/s.2", "policies/s.3"]), unique=True))
    found = {name: {"rules": tuple(draw(st.lists(RULES, min_size=1, max_size=2)))} for name in names}
    for name in draw(some("roles/s.1", "roles/s.2", "roles/s.3")) if names else ():
        found[name] = {"principals": draw(some("a", "a*", "b", "*")), "policies": draw(some(*names))}
    return found | draw(st.dictionaries(st.sampled_from(["keys/k", "keys/l"]), KEYS))


def build(settings):
    return {name: replace(BLANK[kind_of(name)], name=name, **each) for name, each in settings.items()}


def declare(settings):
    return Setup(["s"], {name: read_record(name, each) for name, each in build(settings).items()})


def perform(state, step):
    """Writes as a cluster does, which keeps every policy that a role names."""
    assert (step.name in state) == (step.action != "create")
    assert step.arguments.keys() <= FIELDS[kind_of(step.name)].keys()
    changed = state | {step.name: replace(state.get(step.name, BLANK[kind_of(step.name)]), **step.arguments)}
    if step.action == "delete":
        del changed[step.name]
    assert all(name in changed for each in changed.values() for name in getattr(each, "policies", ()))
    return changed


def list_allowed(state):
    roles = [each for each in state.values() if isinstance(each, AccessRole)]
    bound = [(role, rule) for role in roles for name in role.policies for rule in state[name].rules]
    rules = policy.Rules(tuple(policy.Rule("", who.principals, r.actions, r.keys, r.allow) for who, r in bound))
    return {
        call
        for call in CALLS
        if (key := state.get(f"keys/{call.key_id}"))
        and set(key.required_context) <= call.context_keys
        and (key.allow_leases or call.action != "crypto.lease")
        and policy.decide(rules, call).allowed
    }


def role(principal, *policies):
    return {"principals": (principal,), "policies": tuple(f"policies/s.{each}" for each in policies)}


def rules(allowed, denied=None):
    denies = [Rule(("crypto.*",), (denied,), False)] if denied else []
    return {"rules": (Rule(("crypto.*",), (allowed,)), *denies)}


BOTH_KEYS = {"keys/k": {}, "keys/l": {}}
CROSSED = BOTH_KEYS | {
    "policies/s.1": rules("k", "l"),
    "policies/s.2": rules("l", "k"),
    "roles/s.1": role("a", 1),
    "roles/s.2": role("a", 2),
}
ONE_ROLE = BOTH_KEYS | {"policies/s.1": rules("k"), "roles/s.1": role("a", 1)}


@given(states(), states(), st.integers(0, 12))
@example(CROSSED, BOTH_KEYS, 3)
@example(BOTH_KEYS, CROSSED, 5)
@example(ONE_ROLE, BOTH_KEYS | {"policies/s.1": rules("l"), "roles/s.1": role("b", 1)}, 1)
def test_an_interrupted_run_is_finished_and_never_allows_more_than_both_states(old, new, stop):
    setup = declare(new)
    state = build(old)
    before = list_allowed(state)
    wanted = {name: each for name, each in state.items() if kind_of(name) == "keys"} | build(new)
    after = list_allowed(wanted)
    first = plan_setup(setup, state, NOW)
    if old.keys() >= {name for name in new if kind_of(name) == "keys"}:
        assert first.widens or after <= before
    for limit in (stop, None):
        for step in plan_setup(setup, state, NOW).steps[:limit]:
            state = perform(state, step)
            assert list_allowed(state) <= before | after, step
    last = plan_setup(setup, state, NOW)
    assert not last.changes
    assert not last.steps
    assert list_allowed(state) == after


@pytest.mark.parametrize(
    "new",
    [
        BOTH_KEYS | {"policies/s.2": rules("k"), "roles/s.2": role("a", 2)},
        BOTH_KEYS | {"policies/s.1": rules("*", "l"), "roles/s.1": role("a*", 1)},
    ],
)
def test_a_service_keeps_working_while_its_role_is_renamed_or_extended(new):
    state = build(ONE_ROLE)
    before = list_allowed(state)
    for step in plan_setup(declare(new), state, NOW).steps:
        state = perform(state, step)
        assert before <= list_allowed(state)


def test_new_services_with_denies_of_their_own_need_no_temporary_records():
    plan = plan_setup(declare(CROSSED | {"roles/s.2": role("b", 2)}), {}, NOW)
    assert len(plan.steps) == len(plan.changes)


@pytest.mark.parametrize(("algorithm", "needs_consent"), [("AES_256_GCM", False), ("ED25519", True)])
def test_a_period_that_rotates_at_once_is_announced(algorithm, needs_consent):
    setup = declare({"keys/k": {"algorithm": algorithm, "rotation_period": timedelta(days=30)}})
    key = {"algorithm": algorithm, "primary_time": NOW}
    plan = plan_setup(setup, build({"keys/k": key}), NOW + timedelta(days=31))
    assert "begins its next rotation at once" in plan.changes[0].warnings[0]
    assert plan.widens == needs_consent
