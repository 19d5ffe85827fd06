"""Tracks the changes that a command has made to the cluster, to report them if it is cut short."""

from collections.abc import Mapping
from dataclasses import dataclass

import click

from qkms.cli.program import status_of, told
from qkms_client.cli.failure import DONE_UNSEEN, NOT_WRITTEN, UNKNOWN, repetition


@dataclass
class Effect:
    """A call that changes the cluster; one without a `request_id` is safe to repeat unchanged."""

    method: str
    request_id: str
    expected: Mapping[str, str]
    answered: bool = False


@dataclass
class Effects:
    """The last effect of a command, and how to repeat the command; empty: with its --request-id."""

    last: Effect | None = None
    again: str = ""


def effects() -> Effects:
    """The effects of the running command."""
    context = click.get_current_context(silent=True)
    found: Effects = Effects() if context is None else context.meta.setdefault(__name__, Effects())
    return found


def cut_short(error: BaseException, noted: Effects) -> tuple[str, int]:
    """Returns the message and the exit code of a command that was cut short."""
    why = told(error)
    effect = noted.last
    if effect is None:
        return f"qkms: {why}" if why else "", NOT_WRITTEN if isinstance(error, OSError) else status_of(error)
    became = "has taken effect" if effect.answered else "may or may not have taken effect"
    advice = "run the same command again; it has no second effect"
    if effect.request_id:
        advice = noted.again or repetition(effect.request_id, effect.expected)
    lines = (f"qkms: {why or 'the output was closed'}; {effect.method} {became}", f"  what to do: {advice}")
    return "\n".join(lines), DONE_UNSEEN if effect.answered else UNKNOWN
