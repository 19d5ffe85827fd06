"""Warns about access records that are valid, or already stored, but probably do not say what was meant."""

from collections.abc import Iterable

from qkms.access_patterns import check_principal, find_problems
from qkms_client.cli.printing.output import warn
from qkms_client.types.access import Policy


def warn_about_policy(policy: Policy) -> None:
    """Names each pattern that can match nothing."""
    for number, rule in enumerate(policy.rules):
        where = f"{policy.name}: rules[{number}]"
        for field, problem in find_problems(
            rule.actions, rule.keys, rule.context_keys, rule.grades, rule.own_keys
        ):
            warn(f"{where}.{field}: {problem}")
        warn_about_context_keys(where, rule.context_keys)
        warn_about_principals(f"{where}.creators", rule.creators)
    for warning in policy.warnings:
        warn(warning)


def warn_about_principals(where: str, patterns: Iterable[str]) -> None:
    """Names each pattern that can match nothing, or that looks like a list or a part of a SPIFFE id."""
    for pattern in patterns:
        if problem := check_principal(pattern) or doubt_principal(pattern):
            warn(f"{where}: {problem}")


def doubt_principal(pattern: str) -> str:
    """Returns why a valid pattern probably misses the principal that it is meant for; otherwise nothing."""
    if "," in pattern:
        return f"{pattern!r} is one principal; give several separately"
    if "/" in pattern and ":" not in pattern and not pattern.startswith("*"):
        return f"{pattern!r} matches only a common name; a SPIFFE id begins with spiffe://DOMAIN/"
    return ""


def warn_about_context_keys(where: str, names: Iterable[str]) -> None:
    """Names each context key that looks like a list or a pair."""
    for name in names:
        if "," in name or "=" in name or name != name.strip():
            warn(f"{where}: {name!r} is one context key; give each name separately, without a value or spaces")
