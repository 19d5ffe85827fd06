"""`qkms inspect-file`: shows which key versions encrypted files need."""

from collections import Counter

import click

from qkms_client.cli import options
from qkms_client.cli.files.sealed_files import Found, find_sealed_files
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import SOME_FAILED
from qkms_client.cli.printing.output import plain_fields, print_json, print_table


@click.command("inspect-file")
@click.argument("sources", metavar="SOURCE...", nargs=-1, required=True, type=options.FileName())
@click.option("--list", "listed", is_flag=True, help="Show each file, instead of the counts.")
@options.common
def inspect_file(settings: Settings, sources: tuple[str, ...], listed: bool) -> None:
    """Count encrypted files by the key versions that they need.

    SOURCE is a file (- for stdin), or a folder to search with its subfolders. Only the headers are read, so this
    needs neither a profile nor the cluster. Archives are not searched. The exit code is 7 if a file could not be
    read, or if a symbolic link leads to other files.

    \b
    Example:
      qkms inspect-file . --list
    """
    search = find_sealed_files(sources)
    counts = Counter((each.key, each.version) for file in search.found for each in set(file.header.recipients))
    rows = [(key, version, count) for (key, version), count in sorted(counts.items())]
    if settings.json:
        versions = [{"key": key, "version": version, "files": count} for key, version, count in rows]
        files = [{"path": file.path, **plain_fields(file.header)} for file in search.found]
        rest = {"ignored": search.ignored, "links_not_followed": search.links, "failed": search.failures}
        print_json({"versions": versions, "files": files, **rest})
    else:
        if listed:
            print_table(("file", "key", "version", "other recipients"), _list_rows(search.found))
        else:
            print_table(("key", "version", "files"), rows)
        click.echo(
            f"files: {len(search.found)} sealed, {search.ignored} not, {len(search.failures)} failed", err=True
        )
    if search.failures:
        raise click.exceptions.Exit(SOME_FAILED)


def _list_rows(found: list[Found]) -> list[tuple[object, ...]]:
    rows: list[tuple[object, ...]] = []
    for file in found:
        others = ",".join(file.header.others)
        ours = [(file.path, each.key, each.version, others) for each in file.header.recipients]
        rows += ours or [(file.path, None, None, others)]
    return rows
