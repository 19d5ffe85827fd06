"""Adds and removes single principals of a role, and single keys of a policy. Pure.

The options state the whole change, so it needs no confirmation, and cannot drop anything else.
"""

from collections.abc import Sequence
from dataclasses import replace

import click

from qkms.access_patterns import KEYLESS_ACTIONS, covers, fold_denied_keys, match_actions
from qkms_client.types.access import Rule
from qkms_client.widening.policies import describe_rule


def edit_patterns(name: str, old: Sequence[str], added: Sequence[str], removed: Sequence[str]) -> tuple[str, ...]:
    """Returns the patterns after the edit. Raises click.UsageError if a removal would not take effect."""
    new = tuple(dict.fromkeys([*(each for each in old if each not in removed), *added]))
    for each in removed:
        if covers(new, each):
            raise click.UsageError(f"{name} would still cover {each}, with {', '.join(new)}")
        if each not in old:
            raise click.UsageError(f"{name} does not have {each}; it has {', '.join(old)}")
    if not new:
        raise click.UsageError(f"{name} would be left with nothing; delete it instead")
    return new


def edit_keys(name: str, rules: Sequence[Rule], added: Sequence[str], removed: Sequence[str]) -> list[Rule]:
    """Edits the allows that name keys or, if there are none, such denies. Raises click.UsageError.

    A deny on all keys of those allows gets the new keys too, and loses none.
    """
    named = [rule for rule in rules if "*" not in rule.keys]
    edited = [rule for rule in named if rule.allow] or named
    if len({frozenset(rule.keys) for rule in edited}) != 1 or edited[0].allow != any(r.allow for r in rules):
        raise click.UsageError(f"{name} has no single list of keys to edit; replace its rules with --file")
    for rule in (each for each in rules if removed and each.allow and "*" in each.keys):
        if any(not match_actions(action) <= KEYLESS_ACTIONS for action in rule.actions):
            raise click.UsageError(f"{name} would still cover {removed[0]}, with {describe_rule(rule)}")
    old = edited[0].keys
    if not edited[0].allow:  # a deny ignores case
        removed = [each if each in old else each.lower() for each in removed]
    new = edit_patterns(name, old, added, removed)

    def edit(rule: Rule) -> Rule:
        if rule in edited:
            return replace(rule, keys=new)
        if rule in named and all(covers(rule.keys, each) or covers(rule.keys, each.lower()) for each in old):
            return replace(rule, keys=fold_denied_keys(rule.actions, (*rule.keys, *added)))
        return rule

    return list(map(edit, rules))
