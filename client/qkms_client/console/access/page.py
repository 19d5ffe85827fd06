"""The page about access: who may do what, and every source of that: node.toml, roles, grants and defaults."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence

from nicegui import ui

from qkms.access_patterns import ALLOWED_BY_DEFAULT
from qkms_client.console.access.question import add_question
from qkms_client.console.frame.layout import MAX_ROWS, first, heading, listing, page_layout, problem
from qkms_client.console.frame.live import Live, follow
from qkms_client.console.polling.monitor import Monitor
from qkms_client.descriptions.inventory import describe_period
from qkms_client.errors import InvalidField, PermissionDenied
from qkms_client.types.access import Grant, Rule, Tenant
from qkms_client.types.cluster import ConfiguredAccess, ConfiguredRule, NodeStatus

_DEFAULTS = ", ".join(sorted(ALLOWED_BY_DEFAULT))


def add_page(monitor: Monitor) -> None:
    """Registers the page."""
    client = monitor.client

    def add_listing[Record](
        title: str,
        read: Callable[..., AsyncIterator[Record]],
        columns: Sequence[str],
        describe: Callable[[Record], Sequence[object]],
        action_for_all: str = "",
    ) -> None:
        """Without `action_for_all`, a node lists only the caller's own records, and does not say so."""

        async def fetch() -> tuple[list[Sequence[object]], str]:
            rows = [describe(record) for record in await first(read(consistency=monitor.consistency))]
            return rows, await _describe_limit(monitor, title.lower(), action_for_all) if action_for_all else ""

        def draw(found: tuple[Sequence[Sequence[object]], str]) -> None:
            rows, limit = found
            if limit:
                problem(limit)
            listing(columns, rows, "" if limit else "none", place=title.lower())
            if len(rows) == MAX_ROWS:
                ui.label(f"Only the first {MAX_ROWS:,} are shown. The command line lists all.")

        heading(title)
        Live(monitor, fetch, draw)

    @ui.page("/access")
    def access_page() -> None:
        with page_layout("/access", monitor):
            heading("Who may do this?")
            add_question(monitor)
            follow(lambda: group_configured(monitor.responding), _draw_configured)
            add_listing(
                "Roles",
                client.list_roles,
                ("role", "principals", "policies", "description"),
                lambda one: (one.role_id, one.principals, one.policies, one.description),
            )
            add_listing(
                "Policies",
                client.list_policies,
                ("policy", "rules", "description"),
                lambda one: (one.policy_id, "; ".join(map(_describe_rule, one.rules)), one.description),
            )
            add_listing(
                "Grants",
                client.list_grants,
                ("from", "to", "actions", "keys", "conditions", "until"),
                lambda one: (
                    one.grantor,
                    one.grantee,
                    one.actions,
                    one.keys,
                    _describe_grant(one),
                    one.expire_time,
                ),
                "grants.list",
            )
            heading("Allowed without a rule")
            ui.label(f"Every principal of the cluster, unless a rule denies it: {_DEFAULTS}.")
            add_listing(
                "Tokens",
                client.list_tokens,
                ("token", "stands for", "created by", "until"),
                lambda one: (one.name, one.principal, one.issuer, one.expire_time),
            )
            add_listing(
                "Tenants",
                client.list_tenants,
                ("tenant", "keys", "versions", "sessions", "rules for keys"),
                _describe_tenant,
            )
            add_listing(
                "Issuers",
                client.list_issuers,
                ("issuer", "url", "audience", "principal"),
                lambda one: (one.issuer_id, one.url, one.audience, one.principal),
            )


async def _describe_limit(monitor: Monitor, records: str, action: str) -> str:
    """Says so if the viewer may lack the action that lists the records of others. Raises QkmsError."""
    try:
        found = await monitor.client.explain_policy(monitor.principal, action, consistency=monitor.consistency)
    except PermissionDenied, InvalidField:
        return (
            f"You may not see the {records} of others, unless you have the action {action}. "
            "The console needs policies.explain to check that."
        )
    return "" if found.allowed else f"You may not see the {records} of others: that needs the action {action}."


def _describe_grant(grant: Grant) -> str:
    conditions = [f"context {', '.join(grant.context_keys)}"] if grant.context_keys else []
    conditions += [f"needs no approvals, as {grant.approver} has agreed"] if grant.approver else []
    return "; ".join(conditions)


def group_configured(statuses: Mapping[str, NodeStatus]) -> dict[ConfiguredAccess | None, list[str]]:
    """The nodes that serve keys, by the access that their node.toml gives; None for those that do not say."""
    groups: dict[ConfiguredAccess | None, list[str]] = {}
    for node, status in sorted(statuses.items()):
        if not status.witness:
            groups.setdefault(status.configured_access, []).append(node)
    return groups


def _draw_configured(groups: Mapping[ConfiguredAccess | None, Sequence[str]]) -> None:
    if not groups:
        heading("Rules in node.toml")
        ui.label("Unknown, because no node has reported its status.").classes("text-negative")
    for access, nodes in groups.items():
        heading(f"Rules in node.toml of {', '.join(nodes)}")
        if access is None:
            unknown = "Unknown: that needs the action policies.list. Explain includes them."
            ui.label(unknown).classes("text-negative")
            continue
        rows: list[Sequence[object]] = [
            (f"configuration/rules/{number}", rule.principals, _describe_effect(rule))
            for number, rule in enumerate(access.rules)
        ]
        if access.admins:
            rows.append(("access.admin", access.admins, "manage access and revoke certificates, despite any deny"))
        if access.approvers:
            rows.append(("access.approvers", access.approvers, "approve the sensitive calls of others"))
        listing(("rule", "principals", "effect"), rows, "None.")
        if access.foreign_principals:
            ui.label(f"Other CAs may name these principals: {', '.join(access.foreign_principals)}")


def _describe_effect(rule: Rule | ConfiguredRule) -> str:
    return f"{'allow' if rule.allow else 'deny'} {', '.join(rule.actions)} on {', '.join(rule.keys)}"


def _describe_rule(rule: Rule) -> str:
    conditions = [f"created by {' or '.join(('the caller', *rule.creators))}"] if rule.own_keys else []
    conditions += [f"context {', '.join(rule.context_keys)}"] if rule.context_keys else []
    conditions += [f"grade {', '.join(map(str, rule.grades))}"] if rule.grades else []
    conditions += [f"{rule.rate_limit.per_minute} per minute"] if rule.rate_limit else []
    limits = f" if {' and '.join(conditions)}" if conditions else ""
    return _describe_effect(rule) + limits


def _describe_tenant(tenant: Tenant) -> tuple[str, ...]:
    used = (
        (tenant.keys, tenant.max_keys),
        (tenant.versions, tenant.max_versions),
        (tenant.sessions, tenant.max_sessions),
    )
    quotas = (f"{number:,} of {limit:,}" if limit else f"{number:,}" for number, limit in used)
    rules = (
        [f"rotation at least every {period}"] if (period := describe_period(tenant.max_rotation_period)) else []
    )
    rules += [f"label {name}" for name in tenant.required_labels]
    return tenant.tenant_id, *quotas, "; ".join(rules)
