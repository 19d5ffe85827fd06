"""Writes the pages of docs/reference, or checks that they are up to date."""

from pathlib import Path

import click
from scripts.reference import actions, cli, configuration, errors, findings, metrics, protocols, rpc, sdk
from scripts.reference.markdown import join_page

FOLDER = Path(__file__).resolve().parents[2] / "docs" / "reference"
PAGES = {
    **cli.list_pages(),
    "sdk": sdk.render,
    "rpc": rpc.render,
    "configuration": configuration.render,
    "actions": actions.render,
    "errors": errors.render,
    "findings": findings.render,
    "metrics": metrics.render,
    "protocols": protocols.render,
}


@click.command(help=__doc__)
@click.option("--check", is_flag=True, help="Write nothing; exit with status 1 if a page is stale.")
def main(check: bool) -> None:
    stale = []
    for path in set(FOLDER.glob("commands/*.md")) - {FOLDER / f"{name}.md" for name in PAGES}:
        if check:
            stale.append(path.name)
        else:
            path.unlink()
    for name, render in PAGES.items():
        path = FOLDER / f"{name}.md"
        content = join_page(render()).encode()
        if not check:
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(content)
        elif not path.exists() or path.read_bytes() != content:
            stale.append(path.name)
    if stale:
        raise click.ClickException(f"stale in docs/reference: {', '.join(stale)}; run `make reference`")
    click.echo(f"{len(PAGES)} reference pages are {'up to date' if check else 'generated'}")


if __name__ == "__main__":
    main()
