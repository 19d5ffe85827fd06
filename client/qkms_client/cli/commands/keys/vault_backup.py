"""`qkms keys import --vault-backup`: moves a key of Vault's transit engine into the cluster."""

import click

from qkms.errors import InvalidInput
from qkms_client.cli.clients.effects import effects
from qkms_client.cli.commands.keys.tables import show_key
from qkms_client.cli.files.secrets import read_secret_file
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json, warn
from qkms_client.flows.keys.vault_import import read_bundle


def import_backup(settings: Settings, key: str, source: str, *, exportable: bool) -> None:
    """Imports the backup in the file `source`, and says what to do next."""
    backup = read_secret_file(source, "backup")
    try:
        theirs = read_bundle(backup)
    except InvalidInput as error:
        raise click.UsageError(f"the input {error}") from None
    effects().retry_advice = "run the same command again; it will not import twice"
    with settings.client() as client:
        done = client.import_vault_backup(key, backup, exportable=exportable)
    key_id = done.key.key_id
    first = done.versions[0]
    last = done.versions[-1]
    if exportable != done.key.exportable:
        warn(f"{key_id} existed already, and stays {'' if done.key.exportable else 'not '}exportable")
    if settings.json:
        print_json(done)
        return
    show_key(settings, done.key)
    versions = f"version {last}" if first == last else f"versions {first} to {last}"
    change = (
        ", and now its minimum versions" if done.raised_minimum else "; nothing changed" * done.already_imported
    )
    click.echo(f"{key_id} has {versions} of the backup{change}.", err=True)
    if theirs.exportable and not (done.key.exportable or exportable):
        click.echo(f"Unlike in Vault, {key_id} is not exportable and allows no plaintext backup.", err=True)
    if theirs.imported and not (theirs.allow_rotation or done.already_imported):
        click.echo(f"Unlike in Vault, where it lacks allow_rotation, {key_id} can be rotated.", err=True)
    if done.key.rotation_period:
        warn(f"{key_id} rotates automatically; turn that off in Vault, or both will use the same version numbers")
    elif seconds := theirs.rotation_period.ToSeconds():
        command = f"qkms keys update {key_id} --rotation-period {seconds}s"
        click.echo(
            f"Unlike in Vault, {key_id} does not rotate. Once nothing uses Vault's key: {command}", err=True
        )
    if done.key.primary_version == last:
        click.echo(f"Once nothing uses Vault's key, add a native version: qkms keys rotate {key_id}", err=True)
