"""A list of permissions says the same as the decisions on real calls, and a short name finds its principal."""

from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from qkms.access_patterns import CONTEXT_ACTIONS, KEYLESS_ACTIONS, match_actions
from qkms_node.access.permissions import Facts, Question, list_callers, list_permissions, list_sources
from qkms_node.access.policy import Call, Grant, Rule, Rules, decide
from qkms_node.access.short_names import Meant, resolve
from qkms_node.errors import InvalidField
from qkms_node.ledger.access.patterns import matches

PRINCIPALS = ("a1", "a2", "b1")
ACTIONS = ("crypto.decrypt", "crypto.sign", "keys.export", "roles.create", "auth.login")
CREATORS = {"k1": "a1", "k2": "b1", "m1": ""}
FACTS = Facts(0, CREATORS.get)


def some(*values):
    return st.lists(st.sampled_from(values), min_size=1, max_size=2, unique=True).map(tuple)


patterns = {
    "principals": some(*PRINCIPALS, "a*", "*1", "*"),
    "actions": some(*ACTIONS, "crypto.*", "*"),
    "keys": some(*CREATORS, "k*", "*"),
}
conditions = {
    "context_keys": st.sampled_from([(), ("t",)]),
    "grades": st.sampled_from([(), (3,)]),
    "own_keys": st.booleans(),
    "creators": st.sampled_from([(), ("b*",)]),
}
rules = st.fixed_dictionaries(patterns | conditions) | st.fixed_dictionaries(patterns | {"allow": st.just(False)})
names = st.sampled_from(PRINCIPALS)
grants = st.tuples(names, names, some(*ACTIONS[:3]), some(*CREATORS), st.sampled_from([0, 1_000]))


def ask(every, question):
    found = []
    named = {pattern for rule in every.rules for pattern in rule.principals} | {"*", *PRINCIPALS}
    for name in [question.principal] if question.principal else named:
        for source in list_sources(every, name, is_pattern=not question.principal):
            for caller in list_callers(source, name, CREATORS.get(question.key_id)):
                found += list_permissions(every, source, Question(caller, question.action, question.key_id), FACTS)
    return found


def says_allowed(found, principal, action, key_id):
    """Reads a list as its user would: an allow that fits, and no deny that fits, except for admins."""
    fitting = [
        each
        for each in found
        if matches(each.principal, principal)
        and any(action in match_actions(pattern) for pattern in each.actions)
        and (not key_id or any(matches(pattern, key_id) for pattern in each.keys))
    ]
    return any(each.rule == "configuration/admin" for each in fitting) or {each.allow for each in fitting} == {
        True
    }


@settings(max_examples=60, deadline=None)
@given(st.lists(rules, max_size=5), st.lists(grants, max_size=2))
def test_who_may_agrees_with_the_decision_on_each_call(drawn_rules, drawn_grants):
    every = Rules(
        tuple(Rule(f"r{number}", **fields) for number, fields in enumerate(drawn_rules)),
        tuple(Grant(f"g{number}", *fields) for number, fields in enumerate(drawn_grants)),
        admins=("b1",),
    )
    for action, name in product(ACTIONS, CREATORS):
        key_id = "" if action in KEYLESS_ACTIONS else name
        of_all = ask(every, Question("", action, key_id))
        for principal in PRINCIPALS:
            context = frozenset({"t"} if action in CONTEXT_ACTIONS else ())
            call = Call(principal, action, key_id, context, 3 if key_id else 0, CREATORS.get(key_id))
            of_one = ask(every, Question(principal, action, key_id))
            assert says_allowed(of_all, principal, action, key_id) == decide(every, call).allowed
            assert says_allowed(of_one, principal, action, key_id) == decide(every, call).allowed


def test_a_pattern_of_actions_is_spelled_out_only_where_a_deny_cuts_it():
    allow = Rule("all", ("a1",), ("crypto.*", "tokens.*"))
    found = ask(Rules((allow, Rule("not", ("*",), ("tokens.create",), allow=False))), Question("a1"))
    assert {each.rule: (each.allow, each.actions, each.keys) for each in found if each.rule != "default"} == {
        "all": (True, ("crypto.*", "tokens.list", "tokens.revoke"), ("*",)),
        "not": (False, ("tokens.create",), ()),
    }


SERVICE = "spiffe://d/service/"


@pytest.mark.parametrize(
    ("name", "known", "meant"),
    [
        ("pay", ["*", "spiffe://d/operator/*"], Meant(f"{SERVICE}pay")),
        ("pay", [f"{SERVICE}prod/pay", f"{SERVICE}*"], Meant(f"{SERVICE}prod/pay")),
        ("pay", [f"{SERVICE}prod/*"], Meant(f"{SERVICE}prod/pay")),
        ("pay", ["external:kmip/pay"], Meant("external:kmip/pay")),
        ("operator/eve", [], Meant("spiffe://d/operator/eve")),
        ("pay", ["p*"], Meant("pay")),
        ("pay", ["pay", f"{SERVICE}pay"], Meant("pay", (f"{SERVICE}pay",))),
    ],
)
def test_a_short_name_stands_for_a_known_principal(name, known, meant):
    assert resolve(name, known, "d") == meant


def test_a_short_name_of_several_principals_is_refused():
    with pytest.raises(InvalidField, match=f"{SERVICE}prod/pay, {SERVICE}test/pay"):
        resolve("pay", [f"{SERVICE}prod/pay", f"{SERVICE}test/*", f"{SERVICE}test/pay"], "d")
