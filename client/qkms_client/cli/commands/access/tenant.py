"""`qkms tenant` and `qkms grant`: quotas, and temporary delegation of permissions."""

from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any
from uuid import UUID, uuid4

import click

from qkms.cli.parameters import Duration
from qkms.cli.verbs import VerbGroup
from qkms_client.cli import options
from qkms_client.cli.asking.periods import Period
from qkms_client.cli.asking.review import report_replay, review, yes_option
from qkms_client.cli.commands.access.access_warnings import warn_about_context_keys, warn_about_principals
from qkms_client.cli.options import Settings
from qkms_client.cli.pairs import LabelName
from qkms_client.cli.printing.output import plain_fields, print_json, print_lines, print_table, warn
from qkms_client.descriptions.inventory import describe_period
from qkms_client.errors import QkmsError
from qkms_client.types.access import Grant, Tenant
from qkms_client.widening.limits import compare_tenant

if TYPE_CHECKING:
    from qkms_client.sync.client import Client

_SETTINGS = ("max rotation period", "required labels", "description")


@click.group(cls=VerbGroup)
@options.global_options
def tenant() -> None:
    """Manage tenants: quotas, and rules for keys.

    A tenant's keys are those whose id begins with the tenant's id and a dot or colon.

    \b
    Examples:
      qkms tenant create acme --max-keys 100 --max-versions 1000
      qkms keys create acme.payments
      qkms tenant create pay --max-rotation-period 365d --require-label owner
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


def _quotas[Command: Callable[..., Any]](command: Command) -> Command:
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
        options.description,
        click.option(
            "--max-rotation-period",
            type=Period(0, options.MAX_UINT32),
            callback=lambda _, __, seconds: None if seconds is None else timedelta(seconds=seconds),
            help="Keys must rotate at least this often, such as 365d. A new key must name its period. 0: no rule.",
        ),
        click.option(
            "--require-label",
            "required_labels",
            multiple=True,
            type=LabelName(),
            help="Each key must have this label; may be repeated.",
        ),
    ):
        command = option(command)
    return command


@tenant.command("create")
@click.argument("tenant_id")
@_quotas
@options.request_id
@options.common
def create_tenant(settings: Settings, tenant_id: str, request_id: UUID | None, **given: Any) -> None:
    """Create a tenant; existing keys with its prefix count.

    Existing keys that break one of its rules are listed, and stay usable.
    """
    given["description"] = given["description"] or ""
    with settings.client() as client:
        _show_change(settings, client, client.create_tenant(tenant_id, request_id=request_id, **given), given)


@tenant.command("update")
@click.argument("tenant_id")
@_quotas
@click.option("--clear-required-labels", is_flag=True, help="Require no labels.")
@yes_option
@options.etag
@options.request_id
@options.common
def update_tenant(
    settings: Settings,
    tenant_id: str,
    clear_required_labels: bool,
    yes: bool,
    request_id: UUID | None,
    **given: Any,
) -> None:
    """Replace the quotas of a tenant, or change its rules for keys.

    Keys, versions and sessions above the new quotas remain. A quota that is left out or raised is shown first,
    and needs a confirmation or --yes, as does a relaxed rule. A rule that is left out stays. Existing keys that
    break a rule are listed, and stay usable.
    """
    if clear_required_labels and given["required_labels"]:
        raise click.UsageError("give --require-label or --clear-required-labels, not both")
    if not (clear_required_labels or given["required_labels"]):
        given["required_labels"] = None
    name = f"tenants/{tenant_id.removeprefix('tenants/')}"
    hint = "the update replaces all quotas and principals, and --require-label all labels; repeat those to keep"
    with settings.client() as client:
        review(name, lambda: client.get_tenant(name), lambda old: compare_tenant(old, given), hint, yes=yes)
        made = client.update_tenant(tenant_id, request_id=request_id, **given)
        _show_change(settings, client, made, given)
    report_replay(name, made.replayed)


@tenant.command("delete")
@click.argument("tenant_id")
@options.etag
@options.request_id
@options.common
def delete_tenant(settings: Settings, tenant_id: str, etag: str | None, request_id: UUID | None) -> None:
    """Delete a tenant with its quotas and rules; its keys remain."""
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
            *_list_settings(t),
        )
        for t in tenants
    ]
    print_table(("tenant", "keys", "versions", "sessions", "principals", *_SETTINGS), rows)


def _show_change(settings: Settings, client: Client, tenant: Tenant, given: Mapping[str, Any]) -> None:
    """Shows a stored tenant and, if the command has set a rule, the keys that break its rules."""
    warn_about_principals(tenant.name, tenant.principals)
    if tenant.max_sessions and not tenant.principals:
        warn("--max-sessions limits nothing without --principal")
    sets_rule = given["max_rotation_period"] or given["required_labels"]
    broken = _find_broken_rules(client, tenant) if sets_rule else None
    if settings.json:
        print_json({**plain_fields(tenant), **({"broken_rules": broken} if sets_rule else {})})
        return
    limits = [limit or "no limit" for limit in (tenant.max_keys, tenant.max_versions, tenant.max_sessions)]
    row = (tenant.tenant_id, *limits, ",".join(tenant.principals), *_list_settings(tenant))
    print_table(("tenant", "max keys", "max versions", "max sessions", "principals", *_SETTINGS), [row])
    if broken:
        print_lines("", "Of the keys that you may list, these break the rules. They stay usable:")
        print_table(("key", "broken rules"), [(key_id, "; ".join(rules)) for key_id, rules in broken.items()])
    elif broken is not None:
        print_lines("", "None of the keys that you may list breaks the rules.")


def _find_broken_rules(client: Client, tenant: Tenant) -> dict[str, tuple[str, ...]] | None:
    """Returns the broken rules by key id, or None if they are unknown. The tenant is stored by now in any case."""
    try:
        found = client.list_keys(tenant=tenant.tenant_id, breaks_rules=True, page_size=500)
        return {key.key_id: key.broken_rules for key in found}
    except QkmsError as error:
        warn(
            f"it is unknown which keys break the rules: {error}. To list them, run "
            f"`qkms keys list --tenant {tenant.tenant_id} --breaks-rules`"
        )
        return None


def _list_settings(tenant: Tenant) -> tuple[object, ...]:
    return describe_period(tenant.max_rotation_period), ",".join(tenant.required_labels), tenant.description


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
