"""`qkms tenant` and `qkms grant`: quotas, and temporary delegation of permissions."""

from datetime import timedelta
from typing import Any
from uuid import UUID, uuid4

import click

from qkms.cli.parameters import Duration
from qkms.cli.verbs import VerbGroup
from qkms_client.cli import options
from qkms_client.cli.commands.access.access_warnings import warn_about_context_keys, warn_about_principals
from qkms_client.cli.options import Command, Settings
from qkms_client.cli.output import print_json, print_table, warn
from qkms_client.cli.widening.limits import compare_tenant
from qkms_client.cli.widening.review import report_replay, review, yes_option
from qkms_client.types.access import Grant, Tenant


@click.group(cls=VerbGroup)
@options.global_options
def tenant() -> None:
    """Manage tenants and their quotas.

    A tenant's keys are those whose id begins with the tenant's id and a dot or colon.

    \b
    Examples:
      qkms tenant create acme --max-keys 100 --max-versions 1000
      qkms keys create acme.payments
    """


@click.group(cls=VerbGroup)
@options.global_options
def grant() -> None:
    """Delegate your permissions on keys to another principal.

    A grant expires after its --ttl.

    \b
    Example:
      qkms grant create spiffe://qkms.dev/service/report --action crypto.decrypt \\
        --key payments --ttl 1h
    """


def _quotas(command: Command) -> Command:
    for option in (
        click.option("--max-keys", type=click.IntRange(0), default=0, help="Maximum number of keys. 0: no limit."),
        click.option(
            "--max-versions",
            type=click.IntRange(0),
            default=0,
            help="Maximum number of versions not destroyed. 0: no limit.",
        ),
        click.option(
            "--max-sessions",
            type=click.IntRange(0),
            default=0,
            help="Maximum number of open sessions. 0: no limit.",
        ),
        click.option(
            "--principal",
            "principals",
            multiple=True,
            metavar="PATTERN",
            help="Principals whose sessions count; may be repeated.",
        ),
        click.option("--description", default="", help="Free text to store with the record."),
    ):
        command = option(command)
    return command


@tenant.command("create")
@click.argument("tenant_id")
@_quotas
@options.request_id
@options.common
def create_tenant(settings: Settings, tenant_id: str, request_id: UUID | None, **given: Any) -> None:
    """Create a tenant; existing keys with its prefix count."""
    with settings.client() as client:
        _show_quotas(settings, client.create_tenant(tenant_id, request_id=request_id, **given))


@tenant.command("update")
@click.argument("tenant_id")
@_quotas
@yes_option
@options.etag
@options.request_id
@options.common
def update_tenant(settings: Settings, tenant_id: str, yes: bool, request_id: UUID | None, **given: Any) -> None:
    """Replace the quotas of a tenant.

    Keys, versions and sessions above the new quotas remain. A quota that is left out or raised is shown first,
    and needs a confirmation or --yes.
    """
    name = f"tenants/{tenant_id.removeprefix('tenants/')}"
    hint = "the update replaces all quotas and principals; repeat those to keep"
    with settings.client() as client:
        review(name, lambda: client.get_tenant(name), lambda old: compare_tenant(old, given), hint, yes=yes)
        _show_quotas(settings, made := client.update_tenant(tenant_id, request_id=request_id, **given))
    report_replay(name, made.replayed)


@tenant.command("delete")
@click.argument("tenant_id")
@options.etag
@options.request_id
@options.common
def delete_tenant(settings: Settings, tenant_id: str, etag: str | None, request_id: UUID | None) -> None:
    """Delete a tenant and its quotas; its keys remain."""
    with settings.client() as client:
        client.delete_tenant(tenant_id, etag=etag, request_id=request_id)
    _done(settings, "deleted", f"tenants/{tenant_id.removeprefix('tenants/')}")


@tenant.command("get")
@click.argument("tenant_id")
@options.common
def get_tenant(settings: Settings, tenant_id: str) -> None:
    """Show one tenant and its usage."""
    with settings.client() as client:
        _show_tenants(settings, [client.get_tenant(tenant_id)], single=True)


@tenant.command("list")
@options.common
def list_tenants(settings: Settings) -> None:
    """List all tenants and their usage."""
    with settings.client() as client:
        _show_tenants(settings, list(client.list_tenants()))


@grant.command("create")
@click.argument("grantee")
@click.option(
    "--action",
    "actions",
    multiple=True,
    required=True,
    help="Action to allow, such as crypto.decrypt; may be repeated.",
)
@click.option(
    "--key",
    "keys",
    multiple=True,
    required=True,
    metavar="KEY_ID",
    help="Key that GRANTEE may use; may be repeated.",
)
@click.option("--ttl", type=Duration(1), required=True, help="Lifetime of the grant.")
@click.option(
    "--context-key",
    "context_keys",
    multiple=True,
    help="Require this name in the encryption context; may be repeated.",
)
@click.option("--grant-id", type=click.UUID, help="Id of the grant. Default: the request id.")
@options.request_id
@options.common
def create_grant(settings: Settings, grantee: str, ttl: float, request_id: UUID | None, **given: Any) -> None:
    """Grant permissions on keys to GRANTEE, a principal.

    In a cluster with approvers, name yourself to get one approval for a whole task, such as rewrapping many files.
    That works for up to a day, and never for destroying or exporting keys (docs/operate/approvals.md).
    """
    # A retried request must name the same grant.
    request_id = request_id or uuid4()
    given["grant_id"] = given["grant_id"] or request_id
    with settings.client() as client:
        made = client.create_grant(grantee, ttl=timedelta(seconds=ttl), request_id=request_id, **given)
    _show_grants(settings, [made], single=True)


@grant.command("revoke")
@click.argument("grant_id")
@options.request_id
@options.common
def revoke_grant(settings: Settings, grant_id: str, request_id: UUID | None) -> None:
    """Revoke a grant before it expires.

    `qkms grant list` shows the GRANT_ID.
    """
    with settings.client() as client:
        client.revoke_grant(grant_id, request_id=request_id)
    _done(settings, "revoked", f"grants/{grant_id.removeprefix('grants/')}")


@grant.command("list")
@options.common
def list_grants(settings: Settings) -> None:
    """List the grants that you gave or received.

    Lists all grants if you have permission for that.
    """
    with settings.client() as client:
        _show_grants(settings, list(client.list_grants()))


def _show_tenants(settings: Settings, tenants: list[Tenant], *, single: bool = False) -> None:
    for each in tenants:
        warn_about_principals(each.name, each.principals)
    if settings.json:
        print_json(tenants[0] if single else tenants)
        return
    rows = [
        (
            t.tenant_id,
            _used(t.keys, t.max_keys),
            _used(t.versions, t.max_versions),
            _used(t.sessions, t.max_sessions),
            ",".join(t.principals),
        )
        for t in tenants
    ]
    print_table(("tenant", "keys", "versions", "sessions", "principals"), rows)


def _show_quotas(settings: Settings, tenant: Tenant) -> None:
    warn_about_principals(tenant.name, tenant.principals)
    if tenant.max_sessions and not tenant.principals:
        warn("--max-sessions limits nothing without --principal")
    if settings.json:
        print_json(tenant)
        return
    limits = [limit or "no limit" for limit in (tenant.max_keys, tenant.max_versions, tenant.max_sessions)]
    row = (tenant.tenant_id, *limits, ",".join(tenant.principals))
    print_table(("tenant", "max keys", "max versions", "max sessions", "principals"), [row])


def _used(used: int, limit: int) -> str:
    return f"{used} of {limit}" if limit else str(used)


def _show_grants(settings: Settings, grants: list[Grant], *, single: bool = False) -> None:
    for each in grants:
        warn_about_principals(each.name, [each.grantee])
        warn_about_context_keys(each.name, each.context_keys)
    if settings.json:
        print_json(grants[0] if single else grants)
        return
    has_approvers = any(each.approver for each in grants)
    rows = [
        (
            g.name.removeprefix("grants/"),
            g.grantor,
            g.grantee,
            ",".join(g.actions),
            ",".join(key.removeprefix("keys/") for key in g.keys),
            g.expire_time,
            *([g.approver] if has_approvers else []),
        )
        for g in grants
    ]
    columns = ("grant", "grantor", "grantee", "actions", "keys", "expires")
    print_table((*columns, "approver") if has_approvers else columns, rows)


def _done(settings: Settings, what: str, name: str) -> None:
    if settings.json:
        print_json({what: name})
    else:
        click.echo(f"{name} {what}")
