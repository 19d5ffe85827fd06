"""The permissions that amount to those of an administrator, and who else holds them. Pure."""

import re
from collections.abc import Iterable, Sequence

from qkms.access_patterns import match_actions
from qkms_node.access.policy import Call, Rules, holds
from qkms_node.ledger.access.patterns import any_matches

RESERVED = frozenset(
    [f"{records}.{verb}" for records in ("policies", "roles", "issuers") for verb in ("create", "update")]
    + ["tokens.create", "backup.save", "recovery.set", "certificates.revoke"]
    + ["cluster.add", "backup.restore", "roles.delete"]
)
"""SECURITY.md says what each amounts to."""

_OPERATOR = re.compile(r"spiffe://[^/*]+/operator/")


def names_reserved(actions: Iterable[str]) -> bool:
    """Whether these patterns match a reserved action."""
    return any(not RESERVED.isdisjoint(match_actions(pattern)) for pattern in actions)


def is_administrator(pattern: str, admins: Sequence[str]) -> bool:
    """Whether a pattern of principals matches only operators, or those of `access.admin`."""
    return bool(_OPERATOR.match(pattern)) or any_matches(tuple(admins), pattern)


def list_held(rules: Rules, pattern: str) -> list[str]:
    """Returns the reserved actions that the rules allow to `pattern`, treated as the name of one principal."""
    return sorted(action for action in RESERVED if holds(rules, Call(pattern, action)))
