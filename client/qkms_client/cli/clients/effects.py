"""Tracks the changes that a command has made to the cluster, to report them if it is interrupted."""

from collections.abc import Mapping
from dataclasses import dataclass

import click

from qkms.cli.program import describe_failure, status_of
from qkms_client.cli.printing.failure import DONE_UNSEEN, NOT_WRITTEN, UNKNOWN, describe_retry


@dataclass
class Effect:
    """A call that changes the cluster; one without a `request_id` is safe to retry unchanged."""

    method: str
    request_id: str
    expected: Mapping[str, str]
    responded: bool = False


@dataclass
class Effects:
    """The last effect of a command, and how to retry the command; empty: with its --request-id."""

    last: Effect | None = None
    retry_advice: str = ""


def effects() -> Effects:
    """The effects of the running command."""
    context = click.get_current_context(silent=True)
    found: Effects = Effects() if context is None else context.meta.setdefault(__name__, Effects())
    return found


def explain_interruption(error: BaseException, recorded: Effects) -> tuple[str, int]:
    """Returns the message and the exit code of a command that was interrupted."""
    why = describe_failure(error)
    effect = recorded.last
    if effect is None:
        return f"qkms: {why}" if why else "", NOT_WRITTEN if isinstance(error, OSError) else status_of(error)
    became = "has taken effect" if effect.responded else "may or may not have taken effect"
    advice = "run the same command again; it has no second effect"
    if effect.request_id:
        advice = recorded.retry_advice or describe_retry(effect.request_id, effect.expected)
    lines = (f"qkms: {why or 'the output was closed'}; {effect.method} {became}", f"  what to do: {advice}")
    return "\n".join(lines), DONE_UNSEEN if effect.responded else UNKNOWN
