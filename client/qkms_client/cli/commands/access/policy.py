"""`qkms policy`: manages access policies and explains access decisions."""

from typing import Any
from uuid import UUID

import click

from qkms.access_patterns import ACTIONS, KEY_ACTIONS, PAIR_ACTIONS, PARTNER_ACTIONS
from qkms.cli.parameters import Name
from qkms.cli.verbs import VerbGroup
from qkms_client.cli import options
from qkms_client.cli.asking.review import report_replay, review, yes_option
from qkms_client.cli.commands.access.access_warnings import warn_about_context_keys, warn_about_policy
from qkms_client.cli.commands.access.edits import edit_keys
from qkms_client.cli.commands.access.issuer_warnings import warn_about_administration
from qkms_client.cli.commands.access.policy_rules import rule_options, rules_of
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import REFUSED
from qkms_client.cli.printing.output import deleted, print_json, print_lines, print_table, table, warn
from qkms_client.types.access import Explanation, Permissions, Policy
from qkms_client.types.enums import GRADES
from qkms_client.widening.policies import compare_rules, describe_conditions


@click.group(cls=VerbGroup)
@options.global_options
def policy() -> None:
    """Manage access policies.

    A policy is a named list of rules. Roles assign policies to principals.

    \b
    Examples:
      qkms policy create billing --allow crypto.encrypt --allow crypto.decrypt \\
        --allow keys.get --key 'pay.*'
      qkms policy create owners --allow keys.create --allow keys.get \\
        --allow keys.update --deny keys.enable --key 'app.*' --own-keys
      qkms policy create strict --file strict.toml
      qkms role create payments --policy billing \\
        --principal 'spiffe://qkms.dev/service/payments'
      qkms policy explain spiffe://qkms.dev/service/payments crypto.encrypt \\
        pay.cards
    """


@policy.command("create")
@click.argument("policy_id")
@rule_options
@options.request_id
@options.common
def create_policy(
    settings: Settings, policy_id: str, description: str | None, request_id: UUID | None, **given: Any
) -> None:
    """Create a policy from options, or from a file."""
    rules = rules_of(**given)
    with settings.client() as client:
        made = client.create_policy(policy_id, rules, description=description or "", request_id=request_id)
    _show_policies(settings, [made], single=True)


@policy.command("update")
@click.argument("policy_id")
@rule_options
@click.option("--add-key", "added", multiple=True, metavar="PATTERN", help="Add this key; may be repeated.")
@click.option(
    "--remove-key", "removed", multiple=True, metavar="PATTERN", help="Remove this key; may be repeated."
)
@yes_option
@options.etag
@options.request_id
@options.common
def update_policy(
    settings: Settings,
    policy_id: str,
    description: str | None,
    added: tuple[str, ...],
    removed: tuple[str, ...],
    yes: bool,
    etag: str | None,
    request_id: UUID | None,
    **given: Any,
) -> None:
    """Replace the rules of a policy, or edit single keys.

    A replacement that may widen access is shown first, and needs a confirmation or --yes. --add-key and
    --remove-key keep all else, and need none. They edit the allows that name keys, or else a policy of denies.
    A deny on the allowed keys covers an added key too.
    """
    is_edit = bool(added or removed)
    if is_edit and any(given.values()):
        raise click.UsageError("give --add-key and --remove-key without the options that define rules")
    rules = [] if is_edit else rules_of(**given)
    name = f"policies/{policy_id.removeprefix('policies/')}"
    hint = "the update replaces all rules; repeat the rules and conditions to keep, or use --add-key"
    with settings.client() as client:
        if is_edit:
            old = client.get_policy(name)
            rules = edit_keys(name, old.rules, added, removed)
            if tuple(rules) == old.rules and description is None:
                _show_policies(settings, [old], single=True)
                return
            etag = etag or old.etag
            if removed and not any(rule.allow for rule in rules):
                warn(f"with this change, {name} no longer denies anything on {', '.join(removed)}")
        else:
            review(
                name, lambda: client.get_policy(name), lambda old: compare_rules(old.rules, rules), hint, yes=yes
            )
        made = client.update_policy(policy_id, rules, description=description, etag=etag, request_id=request_id)
    _show_policies(settings, [made], single=True)
    report_replay(name, made.replayed)


@policy.command("delete")
@click.argument("policy_id")
@options.etag
@options.request_id
@options.common
def delete_policy(settings: Settings, policy_id: str, etag: str | None, request_id: UUID | None) -> None:
    """Delete a policy that no role uses."""
    with settings.client() as client:
        client.delete_policy(policy_id, etag=etag, request_id=request_id)
    deleted(settings.json, f"policies/{policy_id.removeprefix('policies/')}")


@policy.command("get")
@click.argument("policy_id")
@options.common
def get_policy(settings: Settings, policy_id: str) -> None:
    """Show one policy."""
    with settings.client() as client:
        _show_policies(settings, [client.get_policy(policy_id)], single=True)


@policy.command("list")
@options.common
def list_policies(settings: Settings) -> None:
    """List all policies, one line for each rule."""
    with settings.client() as client:
        _show_policies(settings, list(client.list_policies()))


@policy.command("actions")
@options.common
def list_actions(settings: Settings) -> None:
    """List the actions that rules can name."""
    resources = dict.fromkeys(KEY_ACTIONS, "key") | dict.fromkeys(PAIR_ACTIONS, "SAE pair")
    resources |= dict.fromkeys(PARTNER_ACTIONS, "partner")
    rows = [(action, resources.get(action)) for action in sorted(ACTIONS)]
    if settings.json:
        print_json([{"action": action, "resource": resource} for action, resource in rows])
    else:
        print_table(("action", "resource"), rows)


@policy.command()
@click.argument("principal")
@click.argument("action")
@click.argument("key", required=False)
@click.option(
    "--context-key", "context_keys", multiple=True, help="Name in the encryption context; may be repeated."
)
@click.option(
    "--grade",
    type=Name(list(GRADES)),
    help="Grade of the key version. Default: that of the primary version.",
)
@options.common
def explain(
    settings: Settings,
    principal: str,
    action: str,
    key: str | None,
    context_keys: tuple[str, ...],
    grade: str | None,
) -> None:
    """Explain whether a call is allowed, or list who may do what.

    Shows whether PRINCIPAL may perform ACTION on KEY, and which rule decides. The exit code is 3 if not.
    PRINCIPAL may be a short name, such as payments. For the actions of encryptors, KEY is saePairs/MASTER/SLAVE;
    for a mount of Vault's API, MOUNT: with a colon; for a partner, partners/ID.

    With '*' for any of the three, it lists all permissions and denials that fit the others.

    \b
    Examples:
      qkms policy explain payments crypto.decrypt pay
      qkms policy explain '*' crypto.decrypt pay
      qkms policy explain payments '*' '*'
    """
    if "*" in (principal, action, key):
        if context_keys or grade:
            raise click.UsageError("give '*' without --context-key and --grade: the list shows each condition")
        _list_permissions(settings, *(None if each == "*" else each for each in (principal, action, key)))
        return
    warn_about_context_keys("--context-key", context_keys)
    with settings.client() as client:
        found = client.explain_policy(
            principal, action, key, context_keys=context_keys, grade=GRADES[grade] if grade else None
        )
        _report_name(principal, found)
        if found.allowed:
            warn_about_administration(client, found.principal or principal, action)
    if settings.json:
        print_json(found)
    else:
        _print_explanation(found)
    if not found.allowed:
        raise click.exceptions.Exit(REFUSED)


def _list_permissions(settings: Settings, principal: str | None, action: str | None, key: str | None) -> None:
    with settings.client() as client:
        found = client.list_permissions(principal, action, key)
    if principal:
        _report_name(principal, found)
    if settings.json:
        print_json(found)
        return
    rows = [
        (
            each.principal,
            "allow" if each.allow else "deny",
            ",".join(each.actions),
            ",".join(each.keys),
            each.rule,
            "; ".join(each.conditions),
        )
        for each in found.permissions
    ]
    print_table(("principal", "effect", "actions", "keys", "rule", "conditions"), rows)
    print_lines(
        f"qkms: a deny wins over every allow; `configuration` is the node.toml of {found.node_id}", err=True
    )


def _report_name(name: str, found: Explanation | Permissions) -> None:
    if found.principal not in ("", name):
        print_lines(f"qkms: {name} stands for {found.principal}", err=True)
    if found.namesakes:
        warn(
            f"this is about the common name {name}; give the whole name to ask about {', '.join(found.namesakes)}"
        )


def _print_explanation(found: Explanation) -> None:
    verdict = "allowed" if found.allowed else "refused"
    lines = [f"{verdict}: {found.reason}{f' ({found.rule})' if found.rule else ''}"]
    if found.rate_limited_by:
        lines.append(f"subject to the rate limit of one of: {', '.join(found.rate_limited_by)}")
    rows = [
        (each.rule, "allow" if each.allow else "deny", "matches" if each.matches else each.mismatch)
        for each in found.considered
    ]
    print_lines(*lines)
    click.echo(table(("rule", "effect", "this call"), rows) if rows else "no rule applies to the principal")


def _show_policies(settings: Settings, policies: list[Policy], *, single: bool = False) -> None:
    for each in policies:
        warn_about_policy(each)
    if settings.json:
        print_json(policies[0] if single else policies)
        return
    rows = [
        (
            p.policy_id,
            number,
            "allow" if r.allow else "deny",
            ",".join(r.actions),
            ",".join(r.keys),
            describe_conditions(r),
            p.description if number == 0 else None,
        )
        for p in policies
        for number, r in enumerate(p.rules)
    ]
    print_table(("policy", "rule", "effect", "actions", "keys", "conditions", "description"), rows)
