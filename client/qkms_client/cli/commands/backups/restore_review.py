"""Lets the operator at a terminal read and correct a restore before its commit, while the shares are at hand."""

from collections.abc import Callable, Sequence

import click

from qkms_client.cli.commands.backups.restore_report import show_outcome
from qkms_client.cli.printing.failure import REFUSED
from qkms_client.cli.printing.output import warn
from qkms_client.types.restore import RestoreOptions, RestoreReport

_ROTATIONS = ("rotate_key", "activate_version")
_WAIVERS: dict[str, RestoreOptions] = {
    "--accept-differences": {"accept_differences": True},
    "--ignore-newer-backups": {"ignore_newer_backups": True},
    "--ignore-unreadable-backups": {"ignore_unreadable_backups": True},
    "--revoke-lost-cas": {"revoke_lost_cas": True},
    "--keep-lost-cas": {"revoke_lost_cas": False},
}
_YES = (["y"], ["yes"])
_NO: tuple[list[str], ...] = (["n"], ["no"], [])


def review(plan: Callable[[], RestoreReport], given: RestoreOptions) -> RestoreReport:
    """Repeats the dry run `plan` until the operator accepts its report, which it returns.

    It adds to `given` the records that the operator skips, and the options that answer a refusal. Raises
    click.UsageError if the operator declines, and click.exceptions.Exit if the cluster refuses.
    """
    while True:
        report = plan()
        show_outcome(report)
        words = [] if report.refusal_code == "CLUSTER_NOT_EMPTY" else _ask(report)
        if words in _NO and report.refusal:
            raise click.exceptions.Exit(REFUSED)
        if words in _NO:
            raise click.UsageError("nothing was restored; to choose another state, give --audit-until or a file")
        if words in _YES and not report.refusal:
            return report
        given["skip_records"] = [*given.get("skip_records", ()), *map(int, filter(str.isdecimal, words))]
        for word in words:
            given.update(_WAIVERS.get(word, {}))


def _ask(report: RestoreReport) -> Sequence[str]:
    """Returns the words of a valid answer."""
    numbers = {str(each.number) for each in report.later if each.kept or each.method in _ROTATIONS}
    waivers = [each for each in _WAIVERS if each in report.refusal]
    choices = ", ".join(["y/N", *waivers, *(["the numbers of records to skip"] if numbers else [])])
    question = "Check again, once you have corrected the cause?" if report.refusal else "Restore this state?"
    while True:
        typed: str = click.prompt(f"\n{question} [{choices}]", default="n", show_default=False, err=True)
        words = typed.lower().replace(",", " ").split()
        if words in (*_YES, *_NO) or numbers.union(waivers).issuperset(words):
            return words
        warn("type one of the choices; only a rotation or a record that stays in effect can be skipped")
