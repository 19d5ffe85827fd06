"""`qkms role`: manages the roles that assign policies to principals."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from qkms.access_patterns import check_principal
from qkms.cli.verbs import VerbGroup
from qkms_client.cli import options
from qkms_client.cli.asking.confirmation import confirm
from qkms_client.cli.asking.review import UNREADABLE, report_replay, review, yes_option
from qkms_client.cli.commands.access.access_warnings import doubt_principal, warn_about_principals
from qkms_client.cli.commands.access.edits import edit_patterns
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import deleted, print_json, print_table
from qkms_client.types.access import AccessRole, Rule
from qkms_client.widening.policies import compare_role

if TYPE_CHECKING:
    from qkms_client.sync.client import Client


def _members[Command: Callable[..., Any]](*, required: bool) -> Callable[[Command], Command]:
    option = partial(click.option, multiple=True, required=required)
    principals = option(
        "--principal", "principals", metavar="PATTERN", help="Principals that have the role; may be repeated."
    )
    policies = option("--policy", "policies", metavar="POLICY_ID", help="Policy to assign; may be repeated.")
    return lambda command: principals(policies(command))


@click.group(cls=VerbGroup)
@options.global_options
def role() -> None:
    """Manage roles, which assign policies to principals."""


@role.command("create")
@click.argument("role_id")
@_members(required=True)
@options.description
@click.option("--yes", is_flag=True, help="Accept a deny for a principal that looks mistyped.")
@options.request_id
@options.common
def create_role(settings: Settings, role_id: str, yes: bool, request_id: UUID | None, **given: Any) -> None:
    """Create a role, which assigns policies to the matching principals."""
    with settings.client() as client:
        if not yes:
            _confirm_principals(client, given["principals"], given["policies"])
        given["description"] = given["description"] or ""
        made = client.create_role(role_id, request_id=request_id, **given)
    _show_roles(settings, [made], single=True)


@role.command("update")
@click.argument("role_id")
@_members(required=False)
@click.option("--add-principal", "added", multiple=True, metavar="PATTERN", help="Add this one; may be repeated.")
@click.option(
    "--remove-principal", "removed", multiple=True, metavar="PATTERN", help="Remove this one; may be repeated."
)
@options.description
@yes_option
@options.etag
@options.request_id
@options.common
def update_role(
    settings: Settings,
    role_id: str,
    added: tuple[str, ...],
    removed: tuple[str, ...],
    yes: bool,
    request_id: UUID | None,
    **given: Any,
) -> None:
    """Replace a role's principals and policies, or edit single principals.

    A replacement that may widen access is shown first, and needs a confirmation or --yes. --add-principal and
    --remove-principal keep all else, and need none.
    """
    is_edit = bool(added or removed)
    if (bool(given["principals"]), bool(given["policies"])) != (not is_edit, not is_edit):
        raise click.UsageError(
            "give both --principal and --policy, or only --add-principal and --remove-principal"
        )
    hint = "the update replaces all principals and policies; --add-principal keeps the others"
    with settings.client() as client:
        if is_edit:
            old = client.get_role(role_id)
            principals = edit_patterns(old.name, old.principals, added, removed)
            if principals == old.principals and given["description"] is None:
                _show_roles(settings, [old], single=True)
                return
            given |= {"principals": principals, "policies": old.policies, "etag": given["etag"] or old.etag}
            staying = [each for each in old.principals if each not in removed]
            _review_role(client, role_id, staying, old.policies, "", yes=True)  # names the denies that end
        else:
            _review_role(client, role_id, given["principals"], given["policies"], hint, yes=yes)
        if not yes:
            _confirm_principals(client, added if is_edit else given["principals"], given["policies"])
        made = client.update_role(role_id, request_id=request_id, **given)
    _show_roles(settings, [made], single=True)
    report_replay(made.name, made.replayed)


@role.command("delete")
@click.argument("role_id")
@yes_option
@options.etag
@options.request_id
@options.common
def delete_role(settings: Settings, role_id: str, yes: bool, etag: str | None, request_id: UUID | None) -> None:
    """Delete a role; its policies remain.

    The denies that end with it are shown first, and need a confirmation or --yes.
    """
    with settings.client() as client:
        _review_role(client, role_id, (), (), "", yes=yes)
        client.delete_role(role_id, etag=etag, request_id=request_id)
    deleted(settings.json, f"roles/{role_id.removeprefix('roles/')}")


@role.command("get")
@click.argument("role_id")
@options.common
def get_role(settings: Settings, role_id: str) -> None:
    """Show one role."""
    with settings.client() as client:
        _show_roles(settings, [client.get_role(role_id)], single=True)


@role.command("list")
@options.common
def list_roles(settings: Settings) -> None:
    """List all roles."""
    with settings.client() as client:
        _show_roles(settings, list(client.list_roles()))


def _confirm_principals(client: Client, principals: Sequence[str], policies: Sequence[str]) -> None:
    """Asks if a deny may miss a mistyped principal. An allow that misses it does no harm."""
    doubts = [doubt for each in principals if not check_principal(each) and (doubt := doubt_principal(each))]
    found = (_read_rules(client, each) for each in policies)
    if doubts and any(rules is None or not all(rule.allow for rule in rules) for rules in found):
        confirm(f"The role's denies may miss their principal: {'; '.join(doubts)}", "correct it, or give --yes")


def _read_rules(client: Client, policy: str) -> Sequence[Rule] | None:
    try:
        return client.get_policy(policy).rules
    except UNREADABLE:
        return None


def _review_role(
    client: Client, role_id: str, principals: Sequence[str], policies: Sequence[str], hint: str, *, yes: bool
) -> None:
    name = f"roles/{role_id.removeprefix('roles/')}"
    review(
        name,
        lambda: client.get_role(name),
        lambda old: compare_role(old.principals, old.policies, principals, policies, partial(_read_rules, client)),
        hint,
        yes=yes,
    )


def _show_roles(settings: Settings, roles: list[AccessRole], *, single: bool = False) -> None:
    for each in roles:
        warn_about_principals(each.name, each.principals)
    if settings.json:
        print_json(roles[0] if single else roles)
        return
    rows = [
        (
            r.role_id,
            ",".join(r.principals),
            ",".join(p.removeprefix("policies/") for p in r.policies),
            r.description,
        )
        for r in roles
    ]
    print_table(("role", "principals", "policies", "description"), rows)
