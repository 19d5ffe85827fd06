"""Asks before a command does something dangerous."""

import sys

import click

from qkms.approvals import describe_wait
from qkms.printable import escape_controls
from qkms_client.cli.printing.output import warn


def is_interactive() -> bool:
    """Whether there is a user to ask."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def confirm(consequence: str, advice: str, *, is_deliberate: bool = False) -> None:
    """Asks on a terminal, and raises click.UsageError if the user declines. A script is refused.

    With `is_deliberate`, the command's own arguments state the consequence, so a script only gets a warning.
    """
    if not is_interactive():
        if not is_deliberate:
            raise click.UsageError(f"nothing was sent: {escape_controls(consequence)}; {advice}")
        warn(consequence)
    elif not click.confirm(f"{escape_controls(consequence)}. Continue?", err=True):
        raise click.UsageError(f"nothing was sent; {advice}")


def ask_for_approval(approval_id: str) -> None:
    """Tells the user that the command waits for a second person."""
    click.echo(describe_wait(escape_controls(approval_id)), err=True)
