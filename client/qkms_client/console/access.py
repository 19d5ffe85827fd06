"""The pages about access and audit."""

from nicegui import ui

from qkms_client.console.layout import MAX_ROWS, first, heading, listing, page_layout, problem, show_errors
from qkms_client.console.monitor import Monitor
from qkms_client.errors import QkmsError
from qkms_client.types.access import AuditChain, Rule, Tenant


def add_pages(monitor: Monitor) -> None:
    """Registers the pages."""
    client = monitor.client

    @ui.page("/access")
    async def access_page() -> None:
        with page_layout("/access"):
            heading("Who may do this?")
            with ui.row().classes("items-end w-full"):
                who = ui.input("Principal", placeholder="spiffe://qkms.dev/service/payments").props(
                    "outlined dense"
                )
                who.classes("min-w-[20rem]")
                action = ui.input("Action", value="crypto.encrypt").props("outlined dense")
                key = ui.input("Key").props("outlined dense")
                context = ui.input("Names in the context").props("outlined dense")

                async def explain() -> None:
                    result.clear()
                    with result:
                        try:
                            names = [name.strip() for name in (context.value or "").split(",") if name.strip()]
                            found = await client.explain_policy(
                                who.value or "", action.value or "", key.value or None, context_keys=names
                            )
                        except QkmsError as error:
                            problem(error)
                            return
                        verdict = ui.label("Allowed." if found.allowed else "Denied.").classes("text-h6")
                        verdict.classes("text-positive" if found.allowed else "text-negative")
                        ui.label(f"{found.reason} {found.rule}")
                        rows = [
                            (
                                rule.rule,
                                "allow" if rule.allow else "deny",
                                "applies" if rule.matches else rule.mismatch,
                            )
                            for rule in found.considered
                        ]
                        listing(("rule", "effect", ""), rows, "No rule names this principal.")

                ui.button("Explain", on_click=explain).props("no-caps")
            result = ui.column().classes("w-full")
            with show_errors():
                roles = await first(client.list_roles())
                heading("Roles")
                listing(
                    ("role", "principals", "policies"),
                    [(one.role_id, one.principals, one.policies) for one in roles],
                )
                policies = await first(client.list_policies())
                heading("Policies")
                listing(
                    ("policy", "rules"),
                    [(one.policy_id, "; ".join(map(_describe_rule, one.rules))) for one in policies],
                )
                heading("Grants")
                grants = await first(client.list_grants())
                rows = [(one.grantor, one.grantee, one.actions, one.keys, one.expire_time) for one in grants]
                listing(("from", "to", "actions", "keys", "until"), rows)
                heading("Tenants")
                tenants = await first(client.list_tenants())
                listing(("tenant", "keys", "versions", "sessions"), [_quotas(one) for one in tenants])

    @ui.page("/audit")
    async def audit_page() -> None:
        with page_layout("/audit"):
            with ui.row().classes("items-end w-full"):
                chains = {AuditChain.CALLS: "calls to a node", AuditChain.MUTATIONS: "changes of the cluster"}
                chain = ui.select(chains, value=AuditChain.CALLS, label="Log").props("outlined dense")
                names = sorted(monitor.nodes)
                node = ui.select(names, value=names[0] if names else None, label="Node").props("outlined dense")
                who = ui.input("Principal").props("outlined dense")
                resource = ui.input("Resource", placeholder="keys/payments").props("outlined dense")
                code = ui.input("Code", placeholder="PERMISSION_DENIED").props("outlined dense")
                ui.button("Search", on_click=lambda: search()).props("no-caps")
                ui.button("Verify", on_click=lambda: verify()).props("no-caps outline")
            result = ui.column().classes("w-full")

        async def search() -> None:
            result.clear()
            with result:
                try:
                    found = await first(
                        client.query_audit(
                            chain.value,
                            node=node.value,
                            principal=who.value or "",
                            resource=resource.value or "",
                            code=code.value or "",
                            page_size=MAX_ROWS,
                        )
                    )
                except QkmsError as error:
                    problem(error)
                    return
                rows = [
                    (
                        one.time,
                        one.principal,
                        " ".join(filter(None, (one.listener, one.tls_group, one.credential))),
                        one.method,
                        f"{one.resource} for {one.subject}" if one.subject else one.resource,
                        one.code,
                        one.damage or one.request_id,
                    )
                    for one in found
                ]
                listing(
                    ("time", "principal", "via", "call", "resource", "result", "request"), rows, "no such records"
                )

        async def verify() -> None:
            result.clear()
            with result:
                try:
                    verdicts = await client.verify_audit(node.value)
                except QkmsError as error:
                    problem(error)
                    return
                rows = [
                    (one.chain, "intact" if one.intact else "BROKEN", one.records, one.anchors, one.problem)
                    for one in verdicts
                ]
                listing(("log", "verdict", "records", "anchors", "problem"), rows)

        await search()


def _describe_rule(rule: Rule) -> str:
    conditions = [f"context {', '.join(rule.context_keys)}"] if rule.context_keys else []
    conditions += [f"grade {', '.join(map(str, rule.grades))}"] if rule.grades else []
    conditions += [f"{rule.rate_limit.per_minute} per minute"] if rule.rate_limit else []
    effect = "allow" if rule.allow else "deny"
    limits = f" if {' and '.join(conditions)}" if conditions else ""
    return f"{effect} {', '.join(rule.actions)} on {', '.join(rule.keys)}{limits}"


def _quotas(tenant: Tenant) -> tuple[str, ...]:
    used = (
        (tenant.keys, tenant.max_keys),
        (tenant.versions, tenant.max_versions),
        (tenant.sessions, tenant.max_sessions),
    )
    return tenant.tenant_id, *(f"{number:,} of {limit:,}" if limit else f"{number:,}" for number, limit in used)
