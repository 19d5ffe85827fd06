"""`qkms docs`: the manual and the files of the installed release."""

import re
from pathlib import Path

import click

from qkms.fs import lookup
from qkms.fs.installation import find_shared_folder
from qkms_client.cli.manual import pages as manual
from qkms_client.cli.manual import search as manual_search
from qkms_client.cli.options import shared_option
from qkms_client.cli.printing.output import print_json


@click.command()
@click.argument("words", nargs=-1, metavar="[PAGE | WORDS...]")
@click.option("--path", "as_path", is_flag=True, help="Print where a page, or a file of examples/, is installed.")
@shared_option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def docs(words: tuple[str, ...], as_path: bool, as_json: bool) -> None:
    """Read or search the manual of this release.

    Give a page as messages cite it, or ask a question to get the 20 sections that fit it best. Without
    arguments, it lists the pages. It needs neither a profile nor a network. On a terminal, it uses $PAGER.

    \b
    Examples:
      qkms docs docs/operate/deploy.md#ports
      qkms docs how do I replace the recovery shares
      qkms docs --path examples/chart
    """
    root = find_shared_folder()
    paths = [*lookup.list_tree(root / "docs"), *lookup.list_folder(root, "*.md")]
    if not paths:
        raise click.ClickException(f"the manual is missing from {root}; install the wheel again")
    files = {path.relative_to(root).as_posix(): path for path in (*paths, *lookup.list_tree(root / "examples"))}
    query = " ".join(words).strip()
    cited, _, anchor = query.lstrip("(").rstrip(").,;:").partition("#")
    is_known = re.search(r"[/#.]", query) and manual.match_names(cited, list(files))
    result: object
    if as_path:
        text = str(files[_choose(cited, list(files))] if words else root)
        result = {"path": text}
    elif is_known or re.fullmatch(r"(docs|examples)/\S*|\S+\.md", cited):
        name = _choose(cited, list(files))
        text = _read(name, files[name], anchor).rstrip()
        result = {"page": name, "text": text}
    else:
        pages = {
            name: path.read_text("utf-8") for name, path in files.items() if path in paths and path.suffix == ".md"
        }
        text, result = _search(pages, query) if query else _list_pages(pages)
    if as_json:
        print_json(result)
    elif as_path:
        click.echo(text)
    else:
        click.echo_via_pager(text)


def _choose(cited: str, names: list[str]) -> str:
    matches = manual.match_names(cited, names)
    if len(matches) == 1:
        return matches[0]
    problem = f"{cited!r} has several meanings" if matches else f"this release has no {cited!r}"
    nearest = matches or manual.list_nearest(cited, names) or ["docs/README.md"]
    raise click.UsageError("\n  ".join([f"{problem}; try one of these:", *nearest]))


def _read(name: str, path: Path, anchor: str) -> str:
    if lookup.is_dir(path):
        return "\n".join(f"{name}/{each.name}" for each in lookup.list_folder(path))
    try:
        text = path.read_text("utf-8")
    except UnicodeDecodeError:
        raise click.UsageError(f"{name} is not text; open {path} with another program") from None
    if (section := manual.find_section(text, anchor) if anchor else text) is None:
        anchors = manual.list_nearest(anchor, [each.anchor for each in manual.split_sections(text)])
        nearest = [*(f"{name}#{each}" for each in anchors), name]
        raise click.UsageError("\n  ".join([f"{name} has no section {anchor!r}; try one of these:", *nearest]))
    return section


def _search(pages: dict[str, str], query: str) -> tuple[str, list[dict[str, str]]]:
    if not (found := manual_search.search(pages, query)):
        nearest = manual.list_nearest(query, list(pages)) or ["docs/README.md"]
        raise click.ClickException("\n  ".join([f"no section has {query!r}; try other words, or:", *nearest]))
    text = "\n".join(f"{citation}\n    {line}" for citation, line in found)
    return text, [{"section": citation, "line": line} for citation, line in found]


def _list_pages(pages: dict[str, str]) -> tuple[str, list[dict[str, str]]]:
    rows = [{"page": name, "title": manual.split_sections(page)[0].title} for name, page in pages.items()]
    width = max(map(len, pages))
    return "\n".join(f"{row['page']:{width}}  {row['title']}" for row in rows), rows
