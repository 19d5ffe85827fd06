"""`qkms dev`: a whole cluster on this machine, for development."""

import sys
from contextlib import redirect_stdout
from importlib import import_module
from pathlib import Path

import click

from qkms.programs.start import missing_extra
from qkms_client.cli.escaping import bypass_escaping
from qkms_client.cli.parameters import DiskPath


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
def dev(folder: Path, nodes: int | None) -> None:
    """Run a cluster on this machine until Ctrl-C, with simulated QKD devices.

    Prints a command for the operator and one for each service. Needs the extra `dev`: pip install 'qkms[dev]'

    \b
    Example:
      qkms dev --nodes 1
    """
    try:
        # By name: the SDK does not depend on the tools that start clusters.
        start = import_module("qkms_chaos.__main__").up
    except ModuleNotFoundError as error:
        raise click.ClickException(missing_extra("qkms dev", "dev", error)) from None
    with redirect_stdout(bypass_escaping(sys.stdout)):
        start.callback(folder, nodes)
