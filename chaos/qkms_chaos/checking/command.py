"""`qkms-chaos check`: checks a saved history."""

import json
import sys

import click

from qkms.cli.parameters import Duration, describe_input
from qkms_chaos.checking.history import HistoryInvalid, parse
from qkms_chaos.checking.invariants import check_history
from qkms_chaos.checking.linearizability import BUDGET
from qkms_client.cli.files.data import read_data
from qkms_client.cli.options import FileName

EXIT_BROKEN = 1
EXIT_UNDECIDED = 4


@click.command("check")
@click.argument("history", type=FileName())
@click.option(
    "--max-staleness", type=Duration(min_open=True), default=2.0, show_default=True,
    help="The max_staleness of the keys in the history.",
)  # fmt: skip
@click.option(
    "--budget", type=click.IntRange(min=1), default=BUDGET, show_default=True,
    help="Limit of the linearizability search, in states per key; beyond it the result is undecided.",
)  # fmt: skip
@click.option("--json", "as_json", is_flag=True, help="Print the result of each invariant as JSON.")
def check_command(history: str, max_staleness: float, budget: int, as_json: bool) -> None:
    """Check the invariants on HISTORY, the history.jsonl that a run saved.

    \b
    Exit status: 0 held, 1 broken, 2 invalid history, 4 undecided.
    Example:
      qkms-chaos check var/mixed-7/history.jsonl
    """
    try:
        ops = parse(read_data(history, encoded=False))
    except HistoryInvalid as error:
        raise click.UsageError(f"{describe_input(history)}: {error.code}: {error}") from error
    found = check_history(ops, max_staleness, budget)
    if as_json:
        plain = {one.name: {"breaches": one.breaches, "undecided": one.undecided} for one in found}
        click.echo(json.dumps({"operations": len(ops), "invariants": plain}, indent=2))
    else:
        click.echo(f"{len(ops):,} operations")
        for one in found:
            held = f"undecided: {one.undecided}" if one.undecided else "held"
            click.echo(f"  {one.name:48} {f'broken ({len(one.breaches)})' if one.breaches else held}")
        for one in found:
            for breach in one.breaches:
                click.echo(f"breach: {one.name}: {breach}")
    broken = any(one.breaches for one in found)
    undecided = any(one.undecided for one in found)
    sys.exit(EXIT_BROKEN if broken else EXIT_UNDECIDED if undecided else 0)
