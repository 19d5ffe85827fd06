"""Refuses rules and principals that can match nothing, before they are sent: older nodes accept them."""

from collections.abc import Iterable

from qkms.access_patterns import check_principal, find_errors
from qkms_client.errors import FieldViolation, InvalidField
from qkms_client.types.access import Rule


def validate_rules(rules: Iterable[Rule]) -> list[Rule]:
    """Returns the rules. Raises InvalidField."""
    rules = list(rules)
    for number, rule in enumerate(rules):
        for field, problem in find_errors(rule.actions, rule.keys, allow=rule.allow):
            raise _build_error(f"rules[{number}].{field}", problem)
    return rules


def validate_principals(patterns: Iterable[str]) -> list[str]:
    """Returns the patterns. Raises InvalidField."""
    return [validate_principal("principals", pattern) for pattern in patterns]


def validate_principal(field: str, principal: str) -> str:
    """Returns the principal. Raises InvalidField."""
    if problem := check_principal(principal):
        raise _build_error(field, problem)
    return principal


def _build_error(field: str, problem: str) -> InvalidField:
    return InvalidField(f"{field}: {problem}", fields=(FieldViolation(field, problem),))
