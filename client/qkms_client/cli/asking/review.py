"""Asks on a terminal before an update widens access, and refuses it in a script without --yes.

The request never depends on what is read here, so a command that is repeated with its --request-id is a replay.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

import click

from qkms_client import errors as e
from qkms_client.cli.asking import confirmation
from qkms_client.cli.printing.output import print_lines, warn

UNREADABLE = (e.PermissionDenied, e.RateLimited)
"""Errors of a read that say nothing about the update."""
_MISSING = (e.IssuerNotFound, e.KeyDeleted, e.KeyNotFound, e.PolicyNotFound, e.RoleNotFound, e.TenantNotFound)

yes_option = click.option("--yes", is_flag=True, help="Accept a change that widens access without asking.")


class Risk(NamedTuple):
    """What a review is about. `question` is put to the user, and `suspicion` describes an unreadable record."""

    question: str
    suspicion: str


_WIDENING = Risk("This may widen access", "may lose restrictions")


def review[R](
    name: str,
    read: Callable[[], R],
    compare: Callable[[R], Iterable[str]],
    hint: str,
    *,
    yes: bool,
    is_deliberate: bool = False,
    risk: Risk = _WIDENING,
) -> None:
    """Shows what `compare` finds in the current record. Raises click.UsageError if the user declines.

    `hint`: how to keep what would be dropped. If the record changes while the user decides, asks again.
    For `is_deliberate`, see `confirm`.
    """
    accepted: list[str] = []
    while (found := _find_widenings(read, compare, risk)) and found != accepted:
        if accepted:
            warn(f"{name} has changed in the meantime")
        for each in found:
            warn(f"with this change, {name} {each}")
        if hint:
            print_lines(f"  note: {hint}", err=True)
        if yes or (is_deliberate and not confirmation.is_interactive()):
            return
        confirmation.confirm(risk.question, f"{name} is unchanged. To accept that, give --yes")
        accepted = found


def report_replay(name: str, replayed: bool) -> None:
    """Says that the command has changed nothing, whatever `review` has announced."""
    if replayed:
        print_lines(f"qkms: {name} was already updated by this request; nothing changed now", err=True)


def _find_widenings[R](read: Callable[[], R], compare: Callable[[R], Iterable[str]], risk: Risk) -> list[str]:
    try:
        return list(dict.fromkeys(compare(read())))
    except _MISSING:
        return []  # the update reports that, unless it is a replay
    except UNREADABLE as error:
        return [f"{risk.suspicion}, which cannot be shown: {error.message}"]
