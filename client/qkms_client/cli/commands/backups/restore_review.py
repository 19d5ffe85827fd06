"""Lets the operator at a terminal read and correct a restore before its commit, while the shares are at hand."""

from collections.abc import Callable

import click

from qkms_client.cli.commands.backups.restore_report import show_outcome
from qkms_client.cli.failure import REFUSED
from qkms_client.cli.output import warn
from qkms_client.types.restore import RestoreOptions, RestoreReport


def review(plan: Callable[[], RestoreReport], given: RestoreOptions) -> RestoreReport:
    """Repeats the dry run `plan` until the operator accepts its report, which it returns.

    The records that the operator skips are added to `given`. Raises click.UsageError if the operator declines, and
    click.exceptions.Exit if the cluster refuses.
    """
    while True:
        report = plan()
        show_outcome(report)
        kept = {str(each.number) for each in report.later if each.kept}
        if report.refusal_code == "CLUSTER_NOT_EMPTY":
            raise click.exceptions.Exit(REFUSED)
        question = "Check again, once you have corrected the cause?" if report.refusal else "Restore this state?"
        if (answer := _ask(question, kept)) is False:
            if report.refusal:
                raise click.exceptions.Exit(REFUSED)
            raise click.UsageError("nothing was restored; to choose another state, give --audit-until or a file")
        if isinstance(answer, list):
            given["skip_records"] = [*given.get("skip_records", ()), *answer]
        elif not report.refusal:
            return report


def _ask(question: str, kept: set[str]) -> bool | list[int]:
    """Returns yes or no, or the numbers of records to skip."""
    choices = "y/N, or the numbers of records to skip" if kept else "y/N"
    while True:
        typed: str = click.prompt(f"\n{question} [{choices}]", default="n", show_default=False, err=True)
        words = typed.lower().replace(",", " ").split()
        if words in (["y"], ["yes"], ["n"], ["no"], []):
            return words in (["y"], ["yes"])
        if kept.issuperset(words):
            return list(map(int, words))
        warn("type y or n" + (", or numbers from the list of records that stay in effect" if kept else ""))
