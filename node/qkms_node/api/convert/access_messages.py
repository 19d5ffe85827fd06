"""Converts policies, roles, tenants, grants and tokens to protocol messages."""

from datetime import timedelta

from qkms.v1 import policy_pb2 as pb
from qkms_node.access.permissions import Permission
from qkms_node.access.policy import Explanation
from qkms_node.api.convert.mapping import MessageOf
from qkms_node.ledger.access.records import (
    GrantRecord,
    PolicyRecord,
    RoleRecord,
    RuleRecord,
    TenantRecord,
    TokenRecord,
)
from qkms_node.ledger.issuers.records import IssuerRecord
from qkms_node.service.access.policies import TenantView


def format_etag(record: PolicyRecord | RoleRecord | TenantRecord | IssuerRecord) -> str:
    """The inverse of `access_fields.etag`."""
    return f'"{record.revision}"'


policy = MessageOf(
    pb.Policy,
    PolicyRecord,
    given=("warnings",),
    name=lambda record: f"policies/{record.policy_id}",
    rules=lambda record: map(_rule, record.rules),
    etag=format_etag,
)

role = MessageOf(
    pb.AccessRole,
    RoleRecord,
    name=lambda record: f"roles/{record.role_id}",
    policies=lambda record: [f"policies/{each}" for each in record.policies],
    etag=format_etag,
)

quotas = MessageOf(
    pb.Tenant,
    TenantRecord,
    given=("keys", "versions", "sessions"),
    name=lambda record: f"tenants/{record.tenant_id}",
    max_rotation_period=lambda record: timedelta(milliseconds=record.max_rotation_period_ms or 0) or None,
    required_labels=lambda record: record.required_labels or (),
    etag=format_etag,
)
"""A tenant without its usage: the response to a mutation, and to its retries."""

grant = MessageOf(
    pb.Grant,
    GrantRecord,
    name=lambda record: f"grants/{record.grant_id}",
    keys=lambda record: [f"keys/{each}" for each in record.keys],
    approver=lambda record: record.approver.principal if record.approver else "",
)


token = MessageOf(
    pb.AccessToken,
    TokenRecord,
    name=lambda record: f"tokens/{record.token_id}",
    ttl=lambda record: timedelta(milliseconds=record.ttl_ms),
    ca=lambda record: record.ca or "",
    parent=lambda record: record.parent and f"tokens/{record.parent}",
)


def tenant(view: TenantView) -> pb.Tenant:
    """A tenant with its usage."""
    return quotas(view.record, keys=view.keys, versions=view.versions, sessions=view.sessions)


def explanation(found: Explanation) -> pb.ExplainPolicyResponse:
    """A decision and why, without its header."""
    return pb.ExplainPolicyResponse(
        allowed=found.decision.allowed,
        rule=found.decision.rule,
        reason=found.decision.reason.value,
        rate_limited_by=[rule.name for rule in found.decision.limits],
        considered=[
            pb.ConsideredRule(
                rule=each.rule,
                effect=pb.ALLOW if each.allow else pb.DENY,
                matches=not each.mismatch,
                mismatch=each.mismatch,
            )
            for each in found.considered
        ],
    )


def permission(found: Permission) -> pb.Permission:
    """What a rule or grant allows or denies."""
    return pb.Permission(
        principal=found.principal,
        effect=pb.ALLOW if found.allow else pb.DENY,
        actions=found.actions,
        keys=found.keys,
        rule=found.rule,
        conditions=found.conditions,
    )


def _rule(record: RuleRecord) -> pb.Rule:
    message = pb.Rule(
        effect=pb.ALLOW_OWN_KEYS if record.own_keys else pb.ALLOW if record.effect == "allow" else pb.DENY,
        creators=record.creators or (),
        actions=record.actions,
        keys=record.keys,
        context_keys=record.context_keys,
        grades=record.grades,  # type: ignore[arg-type]
    )
    if record.per_minute:
        message.rate_limit.per_minute = record.per_minute
        message.rate_limit.burst = record.burst
    return message
