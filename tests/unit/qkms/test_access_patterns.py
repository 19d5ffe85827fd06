"""Patterns that can match nothing are found, and no pattern that can match is taken for one."""

import ast
import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import qkms_node
from qkms import access_patterns as patterns
from qkms_node.service.encryptors.sae_keys import pair_name

SERVICE = "spiffe://qkms.dev/service/a"
CHECKS = {"require", "still", "allows", "unlimited", "admit", "change", "revise", "_change", "_switch", "Call"}


def find_actions(nodes):
    texts = (node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str))
    return {text for text in texts if re.fullmatch(r"[a-z]+\.[a-z_]+", text)}


@pytest.mark.slow
def test_actions_equal_those_that_the_node_checks():
    """An action is a literal that is passed to a check, directly or through a constant of its module."""
    checked, keyless = set(), set()
    for path in Path(qkms_node.__file__).parent.rglob("*.py"):
        tree = ast.parse(path.read_text())
        constants = {}
        for line in (line for line in tree.body if isinstance(line, ast.Assign)):
            names, values = (getattr(side, "elts", [side]) for side in (line.targets[0], line.value))
            constants |= dict(zip(map(ast.unparse, names), values, strict=False))
        for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
            name = getattr(call.func, "attr", getattr(call.func, "id", ""))
            arguments = [constants.get(getattr(each, "id", ""), each) for each in call.args]
            is_check = name in CHECKS or any(ast.unparse(each).endswith("principal") for each in call.args)
            if is_check and name != "principal":  # which validates a field
                checked |= find_actions(arguments)
                keyless |= find_actions(arguments[-1:] if name not in ("change", "revise") else arguments)
    assert checked == patterns.ACTIONS
    assert keyless - {"keys.list", "keys.import", "keys.usage"} == patterns.KEYLESS_ACTIONS


@st.composite
def with_wildcards(draw, names):
    pattern = draw(names)
    for _ in range(draw(st.integers(0, 3))):
        start = draw(st.integers(0, len(pattern)))
        pattern = f"{pattern[:start]}*{pattern[draw(st.integers(start, len(pattern))) :]}"
    return pattern


SAES = st.from_regex(r"[A-Za-z0-9][A-Za-z0-9._:@/-]{0,8}", fullmatch=True)


@given(
    with_wildcards(st.sampled_from(sorted(patterns.KEY_ACTIONS - patterns.PART_OF.keys()))),
    with_wildcards(st.from_regex(r"(\w{1,6}:){0,2}\w([\w.-]{0,200}\w)?", fullmatch=True, alphabet="aZ0_.:-")),
    with_wildcards(st.builds(pair_name, SAES, SAES)),
    with_wildcards(st.sampled_from([SERVICE, "Acme, Inc.", "arn:aws:iam::1:role/a,b", "spiffe://A.b/x_Y", "é"])),
)
def test_patterns_that_match_something_pass(action, key, pair, principal):
    assert not list(patterns.find_problems([action], [key]))
    assert not list(patterns.find_problems(["northbound.draw"], [pair]))
    assert not patterns.check_principal(principal)


@pytest.mark.parametrize(
    ("action", "key", "advice"),
    [
        ("Crypto.Decrypt ", "*", "mean 'crypto.decrypt'?"),
        ("crypto:decrypt", "*", "mean 'crypto.decrypt'?"),
        ("crypto", "*", "mean 'crypto.*'?"),
        ("key.*", "*", "mean 'keys.*'?"),
        ("rotate", "*", "mean 'keys.rotate' or 'root.rotate'?"),
        ("keys.get, keys.list", "*", "mean 'keys.get' and 'keys.list', each"),
        ("crypto.[d]ecrypt", "*", "matches no action"),
        ("", "*", "`qkms policy actions`"),
        ("*", "keys/*", "mean '*'?"),
        ("*", "keys/a/versions/1", "mean 'a'?"),
        ("*", "'pay.*'", "mean 'pay.*'?"),
        ("*", "\ufeffa\n", "mean 'a'?"),
        ("*", "pay-?", "only wildcard"),
        ("*", ".*", "only wildcard"),
        ("*", "a" * 256, "1 to 255"),
        ("*", "transit:Orders", "mean 'Orders'?"),
        ("*", "Transit:orders", "mean 'orders'?"),
        ("*", "transit/keys/pay*", "mean 'pay*'?"),
        ("*", "transit:*", "all other mounts"),
        ("*", "transit/encrypt/*", "all other mounts"),
        ("*", "team/prod/encrypt/orders", "mean 'team:prod:orders'?"),
        ("*", "team/*", "mean 'team:*'?"),
        ("*", "team::orders", "MOUNT:NAME"),
        ("*", "saepairs/a/b", "saePairs/MASTER/SLAVE"),
        ("*", "saePairs/a", "saePairs/MASTER/SLAVE"),
        ("*", "saePairs/a/b/c", "%2F"),
        ("northbound.draw", "enc-a", "saePairs/MASTER/SLAVE"),
        ("crypto.decrypt", "saePairs/*", "need key ids"),
        ("backup.*", "**", "keys '*'"),
    ],
)
def test_ineffective_deny_gets_advice(action, key, advice):
    [(_, problem)] = patterns.find_errors([action], [key], allow=False)
    assert advice in problem


@pytest.mark.parametrize(
    "rule",
    [
        (["keys.get", "crypto.random"], ["a"]),
        (["keys.get"], ["a", "saePairs/a/b"]),
        (["crypto.*", "keys.get"], ["*"], ["tenant"]),
        (["crypto.*", "cluster.status"], ["*"], [], [1]),
    ],
)
def test_allow_that_works_in_part_is_reported_but_valid(rule):
    assert len(list(patterns.find_problems(*rule))) == 1
    assert not list(patterns.find_errors(*rule[:2], allow=True))


@pytest.mark.parametrize(
    ("action", "given", "stored"),
    [
        ("crypto.*", ["Pay*", "pay*", "*Cards"], ("pay*", "*cards")),
        ("*", ["saePairs/A/b", "*"], ("saePairs/A/b", "*")),
        ("*", ["*Paris"], ("*Paris", "*paris")),
    ],
)
def test_deny_is_stored_in_lower_case_except_for_saes(action, given, stored):
    assert patterns.fold_denied_keys([action], given) == stored


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        *(
            (form.format(name), name)
            for form in (" {}", "{}\xa0", "{}\u200b", "'{}'", "{},", "{}/")
            for name in (SERVICE, "a b")
        ),
        (f"URI:{SERVICE}", SERVICE),
        (f"{SERVICE},{SERVICE}b", SERVICE),
        ("SPIFFE:/qkms.dev//service/a", SERVICE),
        ("CN=a", "a"),
    ],
)
def test_mistyped_principal_gets_a_suggestion(typed, meant):
    assert f"did you mean {meant!r}" in patterns.check_principal(typed)


@pytest.mark.parametrize("typed", ["", " ", "spiffe://", "spiffe://qkms.dev/service/{a,b}"])
def test_principal_without_a_suggestion_is_refused(typed):
    assert "only wildcard" in patterns.check_principal(typed)
