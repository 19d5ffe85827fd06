"""The command with which a second person approves a request."""

import click

from qkms_client.cli import options
from qkms_client.cli.clients.effects import effects
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json, print_lines


@click.command()
@click.argument("approval_id", metavar="ID")
@options.common
def approve(settings: Settings, approval_id: str) -> None:
    """Approve another person's request.

    In a cluster with access.approvers, a command that reads, uses or destroys a key, or changes who may, prints an
    id and waits. This command shows that request, and asks you. If you answer no, the waiting call fails.

    Take the id only from your colleague, in person or on a call. A thief's request can look just like theirs.

    \b
    Example:
      qkms approve node-1/5c1e0d9a77b4f2e8
    """
    with settings.client() as client:
        asked = client.get_approval(approval_id)
        effects().last = None  # the same method also decides, but this call has only read
        # The summary comes last, so that a long request cannot push it off the screen.
        print_lines(
            f"{asked.method}; fields that are not listed are empty, zero or false:",
            *(f"  {line}" for line in asked.fields),
            f"{asked.requester} at {asked.address} asks to {asked.effect}",
            err=True,
        )
        is_approved = click.confirm("Approve?", default=None, err=True)
        client.approve(approval_id, refuse=not is_approved)
    if settings.json:
        print_json({"request": asked, "approved": is_approved})
    else:
        print_lines(f"{approval_id} is {'approved' if is_approved else 'refused'}")
