"""Waits until the leader has carried out a change of the members."""

import time
from collections.abc import Callable

import click

from qkms_client.cli.failure import UNAVAILABLE
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_lines
from qkms_client.errors import QkmsError
from qkms_client.sync.client import Client
from qkms_client.types import Member, MemberRole

WAIT_S = 60.0
POLL_S = 0.3

no_wait = click.option(
    "--no-wait", is_flag=True, help="Return once the change is recorded, before it is carried out."
)


def wait(client: Client, settings: Settings, what: str, done: Callable[[dict[str, Member]], bool]) -> None:
    """Polls until `done`, and shows problems on stderr. Exits with code 4 on a timeout."""
    deadline = time.monotonic() + (settings.timeout or WAIT_S)
    shown = ""
    while True:
        try:
            seen = {member.id: member for member in client.list_members()}
            if done(seen):
                return
            trouble = "; ".join(f"{m.id}: {m.trouble}" for m in seen.values() if m.trouble)
        except QkmsError as error:
            trouble = str(error)
        if trouble and trouble != shown and not settings.json:
            print_lines(f"waiting for {what}: {trouble}", err=True)
            shown = trouble
        if time.monotonic() >= deadline:
            click.echo(
                f"qkms: the change is recorded; still waiting for {what}; see qkms cluster members", err=True
            )
            raise click.exceptions.Exit(UNAVAILABLE)
        time.sleep(POLL_S)


def acts(seen: dict[str, Member], node_id: str, *roles: MemberRole) -> bool:
    return node_id in seen and seen[node_id].acting_role in set(roles) - {MemberRole.UNSPECIFIED}
