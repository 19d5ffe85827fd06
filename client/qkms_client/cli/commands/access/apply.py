"""`qkms apply`: makes the cluster match setup files, or exports one."""

from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

import click

from qkms.cli.colours import Tone, paint, print_painted
from qkms.cli.parameters import DiskPath
from qkms.printable import escape_controls
from qkms_client.cli import options
from qkms_client.cli.asking.confirmation import confirm, is_interactive
from qkms_client.cli.clients.effects import effects
from qkms_client.cli.options import Settings
from qkms_client.cli.printing import failure
from qkms_client.cli.printing.output import print_json, print_lines
from qkms_client.cli.printing.progress import Progress
from qkms_client.errors import OutcomeUnknown, QkmsError
from qkms_client.types.setup import SetupPlan, SetupStep

if TYPE_CHECKING:
    from qkms_client.sync.client import Client

_SIGNS = {"create": "+", "update": "~", "delete": "-"}
_RETRY = "run the same command again; it writes only what is still missing"


@click.command()
@click.argument("files", nargs=-1, type=DiskPath(dir_okay=False), metavar="FILE...")
@click.option("--dry-run", is_flag=True, help="Change nothing, and exit with code 10 if anything differs.")
@click.option(
    "--yes", is_flag=True, help="Do not ask. A script needs this only for changes that are marked with !."
)
@click.option("--export", "prefix", metavar="PREFIX", help="Print the records under this prefix as a setup file.")
@options.common
def apply(settings: Settings, files: tuple[Path, ...], dry_run: bool, yes: bool, prefix: str | None) -> None:
    """Set up keys and access from a file.

    A setup file declares keys, policies, roles, tenants and issuers (docs/develop/setup.md). The command shows how
    the cluster differs, marks with ! what widens access, and asks. A second run writes nothing.

    Policies and roles under the file's prefix that the file lacks are deleted. A key is never deleted.

    \b
    Examples:
      qkms apply setup.toml --dry-run
      qkms apply setup.toml --yes
      qkms apply --export shop
    """
    if prefix is not None:
        if files or dry_run or yes:
            raise click.UsageError("give --export without FILE, --dry-run and --yes")
        with settings.client() as client:
            text = client.export_setup(prefix)
        if settings.json:
            print_json({"setup": text})
        else:
            print_lines(*text.splitlines())
        return
    if not files:
        raise click.UsageError("give a FILE to apply, or --export PREFIX")
    with settings.client() as client:
        plan = client.plan_setup(files)
        is_applied = bool(plan.changes) and not dry_run
        must_ask = is_applied and not yes and (plan.widens or is_interactive())
        if must_ask or not settings.json:
            _print_plan(plan, err=settings.json)
        if must_ask:
            confirm(
                "The lines with ! widen access, or may do harm" if plan.widens else "Nothing widens access",
                "to accept that, give --yes",
            )
        if is_applied:
            _write(client, plan)
    if settings.json:
        print_json({"changes": plan.changes, "notes": plan.notes, "widens": plan.widens, "applied": is_applied})
    elif is_applied:
        print_lines("Applied.")
    if dry_run and plan.changes:
        raise click.exceptions.Exit(failure.WARNED)


def _print_plan(plan: SetupPlan, *, err: bool) -> None:
    for change in plan.changes:
        heading = f"{_SIGNS[change.action]} {change.name}"
        print_lines(heading, *(f"    {line}" for line in change.lines), err=err)
        for mark, tone, texts in (("!", Tone.BAD, change.widenings), ("warning:", Tone.WARNING, change.warnings)):
            for text in texts:
                print_painted("    " + paint(f"{mark} {escape_controls(text)}", tone, err=err), err=err)
    counts = Counter(change.action for change in plan.changes)
    summary = ", ".join(f"{counts[action]} to {action}" for action in _SIGNS)
    if plan.widens:
        summary += f"; {sum(bool(change.widenings) for change in plan.changes)} marked ! as risky"
    notes = (f"note: {note}" for note in plan.notes)
    print_lines(*notes, f"{summary}." if plan.changes else "Nothing differs.", err=err)


def _write(client: Client, plan: SetupPlan) -> None:
    effects().retry_advice = _RETRY
    progress = Progress()
    done: list[SetupStep] = []

    def report(step: SetupStep) -> None:
        done.append(step)
        progress.report(f"qkms: {len(done)} of {len(plan.steps)} writes done")

    try:
        client.apply_setup(plan, may_widen=True, on_step=report)
    except QkmsError as error:
        step = plan.steps[len(done)]
        place = f"qkms: stopped at the write to {step.action} {step.name}, after {len(done)} of {len(plan.steps)}"
        print_lines(f"{place}; the next run continues there", err=True)
        if not done or isinstance(error, OutcomeUnknown):
            raise
        click.echo(failure.explanation(error), err=True)
        raise click.exceptions.Exit(failure.SOME_FAILED) from None
