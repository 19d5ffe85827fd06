"""`qkms cert ca`: a new CA, to replace that of a running cluster."""

from pathlib import Path

import click

from qkms.cli.arguments import describe_input
from qkms.cli.parameters import DiskPath
from qkms.pki.authority import BUNDLE, AuthorityUnusable, succeed
from qkms_client.cli import options
from qkms_client.cli.data import read_data
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_json


@click.command()
@click.argument("folder", type=DiskPath())
@click.option(
    "--replaces",
    "old",
    required=True,
    type=options.FileName(),
    help="The certificate of the present CA: the ca.pem of a node or client.",
)
@options.common
def ca(settings: Settings, folder: Path, old: str) -> None:
    """Create a CA in a new FOLDER, to replace the cluster's.

    Its file bundle.pem has the certificates of both. docs/operate/certificates.md lists the steps of the
    replacement.

    \b
    Examples:
      qkms cert ca example/ca-2 --replaces example/ca/ca.pem
    """
    try:
        succeed(folder, read_data(old, encoded=False))
    except AuthorityUnusable as error:
        raise click.UsageError(f"--replaces: {describe_input(old)}: {error}") from None
    except OSError as error:
        raise click.UsageError(f"cannot create {folder}: {error.strerror}; choose a new folder") from None
    if settings.json:
        print_json({"folder": str(folder), "bundle": str(folder / BUNDLE)})
    else:
        click.echo(f"{folder / BUNDLE} has the new CA and the old one: let all nodes and clients trust both first")
