"""Waits until the cluster has reached a state, and shows what holds it up."""

import time
from collections.abc import Callable

import click

from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import UNAVAILABLE
from qkms_client.cli.printing.output import print_lines
from qkms_client.errors import QkmsError

WAIT_S = 60.0
POLL_S = 0.3


def wait_for(
    settings: Settings, what: str, poll: Callable[[], str | None], see: str, so_far: str = "the change is recorded"
) -> None:
    """Calls `poll` until it returns None instead of an obstacle. Exits with code 4 on a timeout.

    `see`: the command that tells more. `so_far`: what has happened in the cluster.
    """
    deadline = time.monotonic() + (settings.timeout or WAIT_S)
    shown = ""
    while True:
        try:
            trouble = poll()
        except QkmsError as error:
            trouble = str(error)
        if trouble is None:
            return
        if trouble and trouble != shown and not settings.json:
            print_lines(f"waiting for {what}: {trouble}", err=True)
            shown = trouble
        if time.monotonic() >= deadline:
            print_lines(f"qkms: {so_far}; still waiting for {what}; see {see}", err=True)
            raise click.exceptions.Exit(UNAVAILABLE)
        time.sleep(POLL_S)
