"""`qkms token`: access tokens, for protocols without client certificates."""

from datetime import timedelta
from uuid import UUID

import click

from qkms.cli.parameters import Duration
from qkms.cli.verbs import VerbGroup
from qkms_client.cli import options
from qkms_client.cli.clients.effects import effects
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json, print_table
from qkms_client.types.access import AccessToken

DAY_S = 86_400


@click.group(cls=VerbGroup)
@options.global_options
def token() -> None:
    """Manage access tokens.

    A token authenticates a principal where a protocol has no client certificates, such as Vault's API. Whoever has
    it may do what the principal may, until it expires or is revoked.

    \b
    Examples:
      qkms token create spiffe://qkms.dev/service/vault --ttl 1h --max-ttl 7d
      qkms token list
    """


@token.command("create")
@click.argument("principal")
@click.option(
    "--ttl",
    type=Duration(1, 30 * DAY_S),
    default="1d",
    show_default=True,
    help="Lifetime of the token, and the maximum that a renewal grants.",
)
@click.option(
    "--max-ttl",
    type=Duration(1, 3650 * DAY_S),
    help="Longest total lifetime, renewals included. Default: unlimited.",
)
@options.common
def create_token(settings: Settings, principal: str, ttl: float, max_ttl: float | None) -> None:
    """Create a token for PRINCIPAL and print it, alone on a line.

    It cannot be shown again: the cluster keeps only its hash. A token for yourself also ends with your
    certificate or its CA.
    """
    effects().retry_advice = "run the same command again; a token that nobody has seen only expires"
    with settings.client() as client:
        made = client.create_token(
            principal, ttl=timedelta(seconds=ttl), max_ttl=timedelta(seconds=max_ttl) if max_ttl else None
        )
    if settings.json:
        print_json(
            {
                "token": made.token,
                "name": made.record.name,
                "expire_time": made.record.expire_time,
                "max_expire_time": made.record.max_expire_time,
            }
        )
    else:
        click.echo(made.token)


@token.command("list")
@options.common
def list_tokens(settings: Settings) -> None:
    """List the valid tokens, without their secrets."""
    with settings.client() as client:
        _show(settings, list(client.list_tokens()))


@token.command("revoke")
@click.argument("name")
@options.request_id
@options.common
def revoke_token(settings: Settings, name: str, request_id: UUID | None) -> None:
    """Revoke a token by the NAME that `qkms token list` shows."""
    with settings.client() as client:
        client.revoke_token(name, request_id=request_id)
    full = f"tokens/{name.removeprefix('tokens/')}"
    if settings.json:
        print_json({"revoked": full})
    else:
        click.echo(f"{full} revoked")


def _show(settings: Settings, tokens: list[AccessToken]) -> None:
    if settings.json:
        print_json(tokens)
        return
    rows = [
        (t.name.removeprefix("tokens/"), t.principal, t.issuer, t.expire_time, t.max_expire_time) for t in tokens
    ]
    print_table(("token", "principal", "created by", "expires", "renewable until"), rows)
