"""`qkms-chaos cap-table`: writes the availability during partitions, from saved runs, into a Markdown file."""

from collections.abc import Sequence
from pathlib import Path

import click

from qkms.cli.parameters import DiskPath
from qkms_chaos.checking.history import HistoryInvalid
from qkms_chaos.scenarios.cap import table
from qkms_chaos.scenarios.saved import Record, RunInvalid, saved_runs

BEGIN = "<!-- cap-table: written by `qkms-chaos cap-table` -->"
END = "<!-- end of cap-table -->"


class MarkersMissing(Exception):
    """The file has no markers for the table."""

    code = "MARKERS_MISSING"


def with_table(text: str, markdown: str) -> str:
    """Replaces the text between the markers by the table. Raises MarkersMissing."""
    before, begin, rest = text.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise MarkersMissing(f"put the lines {BEGIN} and {END} around the place for the table")
    return f"{before}{BEGIN}\n{markdown}\n{END}{after}"


def origin(records: Sequence[Record]) -> str:
    """Describes the source of the figures and the commands that reproduce them."""
    names = sorted({record.scenario for record in records})
    first = min(record.seed for record in records)
    seeds = max(record.seed for record in records) - first + 1
    networks = sorted({record.network for record in records})
    chosen = "".join(f" --only {name}" for name in names) + "".join(f" --network {name}" for name in networks)
    chosen += f" --first-seed {first}" if first != 1 else ""
    return (
        f"From {len(records)} runs of {', '.join(names)} on {' and '.join(networks)}; the first second of each "
        f"partition is left out.\n`qkms-chaos run-all{chosen} --seeds {seeds}`, then "
        "`qkms-chaos cap-table --write docs/internals/consistency.md`, reproduces the figures."
    )


@click.command("cap-table")
@click.option(
    "--from", "folder", type=DiskPath(file_okay=False), default=Path("var/chaos"),
    show_default=True, help="Folder with the saved runs.",
)  # fmt: skip
@click.option(
    "--write", "file", type=DiskPath(exists=True, dir_okay=False),
    help="Write the table between the markers of this file instead of printing it.",
)  # fmt: skip
def cap_table_command(folder: Path, file: Path | None) -> None:
    """Show the availability of each consistency level on each side of partitions, from saved runs.

    Refuses runs with a broken promise, because their figures would describe a bug.

    \b
    example:  qkms-chaos cap-table --write docs/internals/consistency.md
    """
    try:
        saved = list(saved_runs(folder))
    except (RunInvalid, HistoryInvalid, OSError) as error:
        raise click.UsageError(f"{folder}: {error}") from error
    if not saved:
        raise click.UsageError(f"{folder} has no saved runs; create some with qkms-chaos run-all")
    broken = [f"{record.scenario} --seed {record.seed}" for record, _ in saved if record.breaches]
    if broken:
        raise click.UsageError(f"promises were broken in {', '.join(broken)}; fix that first")
    markdown = f"{table([run for _, run in saved])}\n\n{origin([record for record, _ in saved])}"
    if file is None:
        click.echo(markdown)
        return
    try:
        file.write_text(with_table(file.read_text(), markdown))
    except MarkersMissing as error:
        raise click.UsageError(f"{file}: {error}") from error
