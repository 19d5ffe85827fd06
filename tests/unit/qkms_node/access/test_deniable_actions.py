"""Powers that 0.2.0 added under older actions: earlier rules keep their meaning, and the manual denies them."""

import re
import shlex
from itertools import pairwise
from pathlib import Path

import pytest

from qkms_node.access.policy import Call, Grant, Rule, Rules, decide

DOCS = Path(__file__).parents[4] / "docs"
POWERS = {
    "export": ("keys.update", "keys.export", "keys.make_exportable"),
    "purge": ("keys.delete", "keys.destroy", "keys.purge"),
    "encrypt raw": ("crypto.encrypt", "crypto.encrypt_raw"),
    "decrypt raw": ("crypto.decrypt", "crypto.decrypt_raw"),
}
RAW = {"encrypt raw", "decrypt raw"}
# Policies of the manuals of 0.1.0 to 0.3.0, and what they allow in 0.3.0.
RELEASED = {
    "--allow keys.* --allow crypto.*": set(POWERS),
    "--allow keys.* --own-keys": {"export", "purge"},
    "--allow crypto.* --allow keys.get": RAW,
    "--allow crypto.* --context-key tenant": set(),
    "--allow crypto.encrypt --allow crypto.decrypt --allow keys.get": RAW,
    "--allow crypto.sign --allow crypto.public_key": set(),
    "--allow * --deny keys.export --deny crypto.decrypt": {"purge", "encrypt raw"},
}


def list_powers(rules, principal="p"):
    def is_allowed(action):
        return decide(rules, Call(principal, action, "k")).allowed

    return {power for power, actions in POWERS.items() if all(map(is_allowed, actions))}


def parse(line):
    words = shlex.split(line)
    allow, deny, context = (
        tuple(value for name, value in pairwise(words) if name == option)
        for option in ("--allow", "--deny", "--context-key")
    )
    return Rule("allow", ("p",), allow, context_keys=context), Rule("deny", ("p",), deny, allow=False)


@pytest.mark.parametrize("policy", RELEASED)
def test_released_policies_keep_their_meaning_and_each_power_is_denied_alone(policy):
    assert list_powers(Rules(parse(policy))) == RELEASED[policy]
    for power, actions in POWERS.items():
        rules = Rules(parse(f"{policy} --deny {actions[-1]}"))
        assert list_powers(rules) == RELEASED[policy] - {power}
        for call in (Call("p", action, "k") for action in actions[:-1]):
            assert decide(rules, call) == decide(Rules(parse(policy)), call)


def test_a_grant_covers_the_parts_that_its_grantor_has():
    actions = tuple(action for each in POWERS.values() for action in each[:-1])
    grants = (Grant("g", "p", "grantee", actions, ("k",), expire_ms=1),)
    assert list_powers(Rules(parse("--allow *"), grants), "grantee") == set(POWERS)
    assert list_powers(Rules(parse("--allow * --deny keys.purge"), grants), "grantee") == POWERS.keys() - {"purge"}


def test_no_wildcard_of_the_manual_gives_a_power():
    """Policies that name crypto.encrypt are for keys that KMIP cannot use."""
    pages = (
        page.read_text().replace("\\\n", " ") for page in DOCS.rglob("*.md") if page.parent.name != "releases"
    )
    lines = [
        line for page in pages for line in re.findall(r"^ *qkms policy create .*--allow '\S*\*'.*", page, re.M)
    ]
    assert len(lines) >= 4
    assert not [line for line in lines if "keys.*" in line]
    assert {line: powers for line in lines if (powers := list_powers(Rules(parse(line))))} == {}
