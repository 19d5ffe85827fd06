"""`qkms backup restore`: restores a backup into a new cluster."""

import click

from qkms_client.cli import options, secrets
from qkms_client.cli.backup_input import open_seekable, read_backup_secret
from qkms_client.cli.holders import list_holders
from qkms_client.cli.options import Settings
from qkms_client.cli.output import print_json


@click.command(cls=secrets.SecretCommand)
@click.argument("file", type=options.FileName())
@click.option("--node", help="Restore through this node. Default: the profile's first that is no witness.")
@secrets.passphrase_file
@secrets.share_files
@options.common
def restore(
    settings: Settings, file: str, node: str | None, passphrase_file: str | None, share_files: tuple[str, ...]
) -> None:
    """Restore the keys of FILE (- for stdin) into a new cluster.

    A cluster that already has keys refuses. The restore takes effect only when the last part has arrived;
    a new root epoch then follows automatically.
    """
    with open_seekable(file) as source, settings.client() as client:
        passphrase, shares = read_backup_secret(source, passphrase_file, share_files)
        node = node or list_holders(client, settings.timeout)[0]
        result = client.restore_backup(
            source, node, passphrase=passphrase, shares=shares, timeout=settings.timeout
        )
    if settings.json:
        print_json(result)
    else:
        click.echo(f"{result.key_count} keys restored through {result.node_id}; see qkms status for the root")
