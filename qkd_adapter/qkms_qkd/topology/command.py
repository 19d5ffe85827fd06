"""`qkms-kme example`: prints an example of a topology file."""

import click

from qkms.cli.parameters import Name
from qkms.cli.program import ServerCommand
from qkms_qkd.cli import verbatim
from qkms_qkd.topology.examples import NAMES, read_example

_DESCRIPTION = """\
Print a topology file to start from: one link between two sites, the same with a witness in a third, a chain, or a
ring. Each runs on one machine as it is. docs/operate/topology-file.md has all fields."""

_EXAMPLE = """\
Examples:
  qkms-kme example one-link > one-link.toml
  qkms-kme plan one-link.toml
  qkms-node init --topology one-link.toml"""


@click.command(
    "example",
    cls=ServerCommand,
    short_help="Print a topology file to start from.",
    help=_DESCRIPTION,
    epilog=verbatim(_EXAMPLE),
)
@click.argument("name", type=Name(NAMES))
def example_command(name: str) -> None:
    """Prints the file."""
    print(read_example(name).decode(), end="")
