"""Lets a command of `qkms keys` change a selection of keys: its options, its question, and its report."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, replace
from functools import wraps
from typing import TYPE_CHECKING, Any
from uuid import UUID, uuid4

import click

from qkms.cli.loading import load_module
from qkms.plurals import count_of
from qkms_client.cli.asking import confirmation
from qkms_client.cli.clients.effects import Effect, effects
from qkms_client.cli.commands.keys.tables import show_keys
from qkms_client.cli.options import Settings
from qkms_client.cli.pairs import literal_option, pairs
from qkms_client.cli.printing.failure import SOME_FAILED, describe_retry
from qkms_client.cli.printing.output import print_json, print_lines
from qkms_client.cli.printing.progress import Progress
from qkms_client.errors import KeyNotFound, QkmsError
from qkms_client.types import Key
from qkms_client.types.selection import KeyResult, KeySelection

if TYPE_CHECKING:
    from qkms_client.sync.client import Client


def check_prefix(_context: click.Context, _option: click.Parameter, prefix: str | None) -> str | None:
    """Refuses a prefix that no key can have, because its empty result would pass for an answer."""
    if prefix and not re.fullmatch(r"[\w.:~-]*", prefix, re.ASCII):
        raise click.BadParameter("give the plain beginning of key ids, such as pay., without keys/ or *")
    return prefix


overdue_option = click.option(
    "--overdue", is_flag=True, help="Only keys whose automatic rotation has waited for over ten minutes."
)
_OPTIONS = (
    click.option("--prefix", callback=check_prefix, help="In place of KEY: the keys whose id begins with this."),
    overdue_option,
    click.option("--all", "everything", is_flag=True, help="In place of KEY: every key that you may list."),
    click.option("--dry-run", is_flag=True, help="List the selected keys, and change nothing."),
)
_YES = click.option("--yes", is_flag=True, help="Change the selected keys without asking.")


@dataclass(frozen=True)
class Target:
    """What a command is to change: the one `key`, or otherwise the `selection`."""

    key: str
    selection: KeySelection | None
    dry_run: bool
    yes: bool

    def require_key(self, **arguments: object) -> None:
        """Raises click.UsageError if a selection comes with one of these arguments, which concern a single key."""
        given = [name.replace("_", "-") for name, value in arguments.items() if value not in (None, "")]
        if self.selection is not None and given:
            raise click.UsageError(f"--{given[0]} needs KEY")


def target_options(*, has_label_and_yes: bool = False) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Adds KEY and the options of a selection, and passes them as `target`.

    A command that `has_label_and_yes` of its own selects with --with-label. Otherwise an empty variable for KEY
    would turn the new labels of one key into a selection of others.
    """
    label = "--with-label" if has_label_and_yes else "--label"
    how_to_select = f"--prefix, {label}, --overdue or --all"
    help_ = "In place of KEY: the keys with this label; may be repeated."
    label_option = click.option(label, "with_labels", multiple=True, metavar="NAME=VALUE", help=help_)

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(command)
        def combined(
            key: str | None,
            prefix: str | None,
            with_labels: tuple[str, ...],
            overdue: bool,
            everything: bool,
            dry_run: bool,
            yes: bool,
            **rest: Any,
        ) -> Any:
            if rest.get("labels") and not key:
                raise click.UsageError(f"--label replaces labels, and needs KEY; {label} selects keys")
            labels = pairs(with_labels, label)
            has_condition = bool(prefix is not None or labels or overdue)
            if bool(key) + has_condition + everything != 1:
                raise click.UsageError(f"give KEY, or select keys with {how_to_select}; --all excludes the others")
            try:
                selection = None if key else KeySelection(prefix, labels, overdue, everything)
            except ValueError as error:
                raise click.UsageError(f"{error}, perhaps because a variable is not set") from None
            if dry_run and key and not rest.get("older_versions"):
                raise click.UsageError(f"--dry-run needs {how_to_select} in place of KEY")
            return command(target=Target(key or "", selection, dry_run, yes), **rest)

        for option in reversed((*_OPTIONS, label_option, *(() if has_label_and_yes else (literal_option, _YES)))):
            option(combined)
        return click.argument("key", required=False)(combined)

    return decorate


@dataclass(frozen=True)
class Task:
    """A change of many keys.

    Attributes:
        deed: Completes "This ... 3 keys", such as "rotates".
        run: Calls a method of AsyncClient. It gets the client, the selection, `on_result` and `request_id`.
        describe: Says what was done to a key.
        review: Warns of what the change would do to a key, before the user is asked.
    """

    deed: str
    run: Callable[..., Awaitable[object]]
    describe: Callable[[KeyResult], str]
    review: Callable[[Key], None] = lambda _: None


def change_selection(settings: Settings, target: Target, request_id: UUID | None, task: Task) -> None:
    """Lists the selected keys, asks, and changes them. If one fails, it exits with SOME_FAILED."""
    assert target.selection is not None
    with settings.client() as client:
        if target.dry_run:
            show_keys(settings, _list_reviewed(client, target.selection, task))
            return
        selection, total = _confirm(client, target.selection, task, yes=target.yes)
    run_id = str(request_id or uuid4())
    advice = describe_retry(run_id, {})
    print_lines(f"qkms: this {task.deed} {_count(total)}; if it is interrupted, {advice}", err=True)
    report = _Report(settings, task, total)
    effects().last = Effect("the change of each remaining key", run_id, {})
    try:
        asyncio.run(_run(settings, task, selection, report, run_id))
    except QkmsError as error:
        report.stopped_by = error
    report.finish(advice)


async def _run(settings: Settings, task: Task, selection: KeySelection, report: _Report, run_id: str) -> None:
    """Uses the client for asyncio, whose concurrent calls take much less CPU time than those of threads."""
    async with load_module("qkms_client.aio.client").AsyncClient(settings.load_profile()) as client:
        client.wait_for_approvals(confirmation.ask_for_approval)
        await task.run(client, selection, on_result=report.add, request_id=run_id)


def _list_reviewed(client: Client, selection: KeySelection, task: Task) -> Iterator[Key]:
    key = None
    for key in client.select_keys(selection):
        task.review(key)
        yield key
    if key is None:
        error = KeyNotFound("no key that you may list matches the selection")
        error.advice = "check the selection with qkms keys list"
        raise error


def _confirm(client: Client, selection: KeySelection, task: Task, *, yes: bool) -> tuple[KeySelection, int]:
    """Returns what the user has agreed to change, and how many keys that is. Raises click.UsageError."""
    keys = _list_reviewed(client, selection, task)
    if yes:
        return selection, sum(1 for _ in keys)
    shown = [key.key_id for key in keys]
    print_lines(*shown, err=True)
    confirmation.confirm(f"This {task.deed} {_count(len(shown))}", "to accept that, give --yes")
    return replace(selection, among=set(shown)), len(shown)


def _count(keys: int) -> str:
    return count_of(keys, "key", spec=",")


class _Report:
    """Prints a line for each key, the progress, and a summary."""

    def __init__(self, settings: Settings, task: Task, total: int) -> None:
        self._settings = settings
        self._task = task
        self._total = total
        self._progress = Progress()
        self._done = self._failed = 0
        self.stopped_by: QkmsError | None = None

    def add(self, result: KeyResult) -> None:
        key, error = result.key, result.error
        self._done += error is None
        self._failed += error is not None
        if self._settings.json:
            failure = None if error is None else {"reason": error.reason, "message": error.message}
            state = {"state": key.state, "primary_version": key.primary_version, "replayed": key.replayed}
            retirements = {"retirements": result.retirements} if result.retirements else {}
            print_json({"key_id": key.key_id, **state, **retirements, "error": failure})
        elif error is None or result.retirements:
            earlier = ", by an earlier run of this request" if key.replayed else ""
            print_lines(f"{key.name} {self._task.describe(result)}{earlier}")
        if error is not None:
            print_lines(f"qkms: {key.name} failed: {error}", err=True)
        self._progress.report(f"qkms: {self._done + self._failed:,} of {self._total:,} keys")

    def finish(self, advice: str) -> None:
        if self.stopped_by is not None:
            print_lines(f"qkms: stopped before the remaining keys: {self.stopped_by}", err=True)
        print_lines(f"qkms: {self._done:,} of {_count(self._total)} done, {self._failed:,} failed", err=True)
        if self._failed or self.stopped_by is not None:
            print_lines(f"  what to do: remove the cause, and {advice}", err=True)
            raise click.exceptions.Exit(SOME_FAILED)
