"""Applies the access rules to the callers that AWS KMS names in its requests.

An AWS service that acts by itself has a name without an account, and a pattern such as `*.amazonaws.com` would
also match a role of any account that is named so. So a service has a second name, `aws-service:ACCOUNT:NAME`, with
the account that owns the key in AWS KMS.
"""

import re
from collections.abc import Collection

from qkms_node.access.guard import Guard
from qkms_node.access.policy import Call, Reason

_SERVICE = re.compile(r"AWS Internal|[a-z0-9.-]+\.amazonaws\.com(\.cn)?")
_KEY_ARN = re.compile(r"arn:[a-z-]+:kms:[a-z0-9-]*:(?P<account>[0-9]{12}):")


def list_names(principal_arn: str, key_arn: str) -> tuple[str, ...]:
    """Returns the names that rules may use for a caller, the preferred one first."""
    if _SERVICE.fullmatch(principal_arn) and (key := _KEY_ARN.match(key_arn)):
        return f"aws-service:{key['account']}:{principal_arn}", principal_arn
    return (principal_arn,)


def has_rule(guard: Guard, principal: str, action: str, key_id: str, context: Collection[str] = ()) -> bool:
    """Whether any rule allows or denies the action."""
    return guard.explain(Call(principal, action, key_id, frozenset(context))).decision.reason is not Reason.NO_RULE


def require_caller(guard: Guard, names: tuple[str, ...], action: str, key_id: str) -> None:
    """Raises QkmsError unless a rule allows one of the names, and no rule denies any."""
    ruled = [name for name in names if has_rule(guard, name, action, key_id)] if len(names) > 1 else ()
    for name in ruled or names[:1]:
        guard.require(name, action, key_id)
