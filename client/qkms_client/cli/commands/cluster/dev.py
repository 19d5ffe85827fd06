"""`qkms dev`: a whole cluster on this machine, for development."""

import sys
from contextlib import redirect_stdout
from pathlib import Path

import click

from qkms.cli.entry_points import missing_extra, refuse_windows
from qkms.cli.escaping import bypass_escaping
from qkms.cli.parameters import DiskPath


@click.command()
@click.option(
    "--dir",
    "folder",
    type=DiskPath(file_okay=False),
    default=Path("qkms-dev"),
    show_default=True,
    help="The cluster's folder: data, logs and profiles. An existing cluster is resumed.",
)
@click.option("--nodes", type=click.IntRange(1, 9), help="Number of nodes in a new cluster.  [default: 3]")
@click.option(
    "--topology",
    type=DiskPath(dir_okay=False),
    help="Topology file with the sites, nodes, KMEs and links of a new cluster; its addresses are not used.",
)
@click.option(
    "--setup",
    type=DiskPath(dir_okay=False),
    multiple=True,
    help="Setup file to apply; each service that its roles name gets a profile. May be repeated.",
)
def dev(folder: Path, nodes: int | None, topology: Path | None, setup: tuple[Path, ...]) -> None:
    """Run a local cluster with simulated QKD devices, until Ctrl-C.

    Prints a command for the operator and one for each service. Needs the extra `dev` of the package qkms.
    The services payments and ledger may use every key. Any other needs a role.

    \b
    Examples:
      qkms dev --nodes 1 --setup setup.toml
      qkms dev --topology one-link.toml
    """
    refuse_windows("qkms dev")
    try:
        from qkms_dev.up import up  # needs the extra
    except ModuleNotFoundError as error:
        raise click.ClickException(missing_extra("qkms dev", "dev", error)) from None
    with redirect_stdout(bypass_escaping(sys.stdout)):
        up(folder, nodes, topology, setup)
