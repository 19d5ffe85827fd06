"""Orders the writes of policies and roles, so that no moment allows a call that both states refuse. Pure.

Each write changes one record, and a run may stop after any. Two things could go wrong in between:

- An old role meets a policy's new allows. Suppose that the policy gains decryption while Alice leaves the role. So
  such a role is first reduced to what both states have.
- An allow is in force without the deny that limits it. Suppose that two roles each allow Alice what the other
  denies, and both are deleted: either order would let her through. So if several writes concern one principal,
  temporary roles hold its changing denies, the old and the new, from the first write to the last.

In between, every allow is then one of the old or the new state, and the denies of both apply. The temporary
records are under the file's prefix, so that the next run deletes those that an interrupted one has left.

Principals are considered one by one. A grant, which joins one principal's allows to another's denies, is not.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import batched, count, islice, product
from typing import NamedTuple

from qkms.access_patterns import covers_principal
from qkms.record_limits import MAX_PATTERNS, MAX_RULES
from qkms_client.setup.fields import OWNED, Records, Settings, kind_of
from qkms_client.setup.writing import drop_defaults
from qkms_client.types.access import Rule
from qkms_client.types.setup import SetupStep
from qkms_client.widening.policies import compare_rules


class Deny(NamedTuple):
    """A deny, and the way by which it applies to a pattern of principals."""

    role: str
    policy: str
    principal: str
    rule: Rule


def build_step(name: str, old: Settings | None, new: Settings | None) -> SetupStep:
    """Returns the write that turns one record into another, where None stands for no record."""
    if new is None:
        return SetupStep(name, "delete", {})
    if old is None:
        arguments = drop_defaults(name, new)
        if "no_version" in arguments:
            arguments["skip_initial_version"] = arguments.pop("no_version")
        return SetupStep(name, "create", arguments)
    if kind_of(name) not in ("keys", "issuers"):  # their updates replace the whole record
        return SetupStep(name, "update", new)
    return SetupStep(name, "update", {each: value for each, value in new.items() if value != old[each]})


def list_denies(records: Records) -> Iterator[Deny]:
    """Yields the denies that are in force."""
    for name, role in records.items():
        for policy in role.get("policies", ()):
            rules = [rule for rule in records[policy]["rules"] if not rule.allow]
            yield from (Deny(name, policy, *each) for each in product(role["principals"], rules))


def order_access(old: Records, new: Records, prefix: str) -> list[SetupStep]:
    """Returns the writes that turn the old policies and roles into the new ones."""
    names = sorted(name for name in old | new if kind_of(name) in OWNED and old.get(name) != new.get(name))
    policies = [name for name in names if kind_of(name) == "policies"]
    roles = [name for name in names if kind_of(name) == "roles"]
    updated = [name for name in policies if name in old and name in new]
    widened = {name for name in updated if any(compare_rules(old[name]["rules"], new[name]["rules"]))}
    reduced = {
        name: _reduce_role(old[name], new.get(name))
        for name in roles
        if name in old and widened.intersection(old[name]["policies"])
    }
    between = old | reduced
    steps = [
        *(build_step(name, None, new[name]) for name in policies if name not in old),
        *(build_step(name, old[name], role) for name, role in reduced.items() if role != old[name]),
        *(build_step(name, old[name], new[name]) for name in updated),
        *(build_step(n, between.get(n), new[n]) for n in roles if n in new and between.get(n) != new[n]),
        *(build_step(name, old[name], None) for name in roles if name not in new and name not in reduced),
        *(build_step(name, old[name], None) for name in policies if name not in new),
    ]
    guards = _build_guards(old, new, steps, prefix)
    return [
        *(build_step(name, None, each) for name, each in guards.items()),
        *steps,
        *(build_step(name, each, None) for name, each in reversed(guards.items())),
    ]


def _reduce_role(old: Settings, new: Settings | None) -> Settings | None:
    """Returns the role with the principals and policies of both states, or None if nothing is left."""
    if new is None:
        return None
    staying = [each for each in old["principals"] if covers_principal(new["principals"], each)]
    staying += [e for e in new["principals"] if e not in staying and covers_principal(old["principals"], e)]
    principals = tuple(sorted(staying[:MAX_PATTERNS]))
    policies = tuple(each for each in old["policies"] if each in new["policies"])
    return old | {"principals": principals, "policies": policies} if principals and policies else None


def _build_guards(old: Records, new: Records, steps: list[SetupStep], prefix: str) -> Records:
    """Returns the temporary policies and roles, each policy before its role."""
    concerned = list(_list_concerned(old, new, steps))
    denies: dict[str, set[Rule]] = defaultdict(set)
    for deny in set(list_denies(old)) ^ set(list_denies(new)):
        denies[deny.principal].add(deny.rule)
    groups: dict[tuple[Rule, ...], list[str]] = defaultdict(list)
    for principal in sorted(denies):
        writes = (each for each in concerned if any(_may_overlap(principal, other) for other in each))
        if len(list(islice(writes, 2))) > 1:
            groups[tuple(sorted(denies[principal], key=repr))].append(principal)
    start = "" if prefix == "*" else f"{prefix}." if prefix[-1].isalnum() else prefix
    taken = {name.partition("/")[2] for name in old | new}
    ids = (each for number in count(1) if (each := f"{start}apply-{number}") not in taken)
    about = {"description": "Keeps denies in force while `qkms apply` runs."}
    guards: Records = {}
    for rules, principals in groups.items():
        parts = product(batched(rules, MAX_RULES, strict=False), batched(principals, MAX_PATTERNS, strict=False))
        for (some_rules, some_principals), guard in zip(parts, ids, strict=False):
            guards[f"policies/{guard}"] = about | {"rules": some_rules}
            guards[f"roles/{guard}"] = about | {"principals": some_principals, "policies": (f"policies/{guard}",)}
    return guards


def _list_concerned(old: Records, new: Records, steps: list[SetupStep]) -> Iterator[set[str]]:
    """Yields the principals whose access each write may change."""
    holders: dict[str, set[str]] = defaultdict(set)
    for name, role in (*old.items(), *new.items()):
        for each in (name, *role["policies"]) if kind_of(name) == "roles" else ():
            holders[each].update(role["principals"])
    return (holders[step.name] for step in steps if kind_of(step.name) == "roles" or step.action == "update")


def _may_overlap(one: str, other: str) -> bool:
    """Whether two patterns may match the same principal. It compares only what precedes their wildcards."""
    (start, star, _), (other_start, other_star, _) = one.partition("*"), other.partition("*")
    return (
        one == other
        or bool(star and other_start.startswith(start))
        or bool(other_star and start.startswith(other_start))
    )
