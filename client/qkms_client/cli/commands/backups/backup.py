"""`qkms backup`: saves, verifies and restores the keys of a cluster."""

import io
from contextlib import nullcontext
from pathlib import Path

import click

from qkms.backups.signature import locate_signature
from qkms.cli.parameters import STREAM, DiskPath, describe_input
from qkms.cli.verbs import VerbGroup
from qkms.fs.passphrases import parse_passphrase
from qkms.plurals import count_of
from qkms_client.backups.backup_file import START_BYTES, open_backup, read_info
from qkms_client.backups.backup_file import verify as verify_file
from qkms_client.backups.backup_signer import UNCHECKED
from qkms_client.cli import options
from qkms_client.cli.clients.secret_route import pin_with_qkd
from qkms_client.cli.commands.backups.backup_check import check as check_command
from qkms_client.cli.commands.backups.backup_input import open_seekable, read_backup_secret
from qkms_client.cli.commands.backups.recover_versions import recover
from qkms_client.cli.commands.backups.restore import restore
from qkms_client.cli.files import secrets
from qkms_client.cli.files.output_files import Outputs, replace_file
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json, warn
from qkms_client.types.roots import BackupInfo


@click.group(cls=VerbGroup)
@options.global_options
def backup() -> None:
    """Save, check, verify and restore encrypted backups.

    A backup is encrypted to the recovery key or to a passphrase.
    """


@backup.command(cls=secrets.SecretCommand)
@click.argument("file", type=options.FileName())
@click.option(
    "--passphrase", "by_passphrase", is_flag=True, help="Encrypt with a passphrase instead of the recovery key."
)
@secrets.passphrase_file
@click.option(
    "--node", help="Node to take the backup from. Default: any; with a passphrase and QKD, the profile's first."
)
@click.option(
    "--allow-superseded", is_flag=True, help="Save the keys of --node although its cluster was given up."
)
@click.option(
    "--signature",
    "signature_file",
    type=DiskPath(dir_okay=False),
    help="New file for the node's signature. Default: FILE.signature; none for stdout.",
)
@options.common
def save(
    settings: Settings,
    file: str,
    by_passphrase: bool,
    passphrase_file: str | None,
    node: str | None,
    allow_superseded: bool,
    signature_file: Path | None,
) -> None:
    """Save all keys to FILE, or to stdout for -.

    The backup is a snapshot at one revision; the cluster keeps serving meanwhile. The passphrase never
    leaves this machine, but a secret from it goes to the node, so choose one in your site. Without a passphrase,
    the action backup.save_to_recovery_key suffices.

    --timeout limits the wait for each piece of the download. Without it, only a lost connection ends that wait.
    """
    to_stdout = file == STREAM
    if allow_superseded and node is None:
        raise click.UsageError("--allow-superseded needs --node, because any other node could respond")
    wanted = by_passphrase or passphrase_file is not None
    passphrase = parse_passphrase(secrets.read_new_passphrase(passphrase_file)) if wanted else None
    start = io.BytesIO()
    signature = io.BytesIO()
    with Outputs() as outputs, settings.client() as client:
        out = outputs.open(file)
        named = outputs.file(signature_file) if signature_file else None

        def write(data: bytes) -> None:
            start.write(data[: START_BYTES - start.tell()])
            out.write(data)

        json_on_stderr = to_stdout and settings.json
        pinned = pin_with_qkd(client, node, "the passphrase's secret", settings.timeout, quiet=json_on_stderr)
        with pinned if wanted else nullcontext(node) as node:
            size = client.save_backup(
                write,
                passphrase=passphrase,
                node=node,
                timeout=settings.timeout,
                write_signature=signature.write,
                allow_superseded=allow_superseded,
            )
        if named is not None:
            named.write(signature.getvalue())
    info = read_info(start)
    if signature_file is not None or not to_stdout:
        path = signature_file or locate_signature(Path(file))
        _finish_signature(path, signature.getvalue(), info, is_written=signature_file is not None)
    summary = f"{count_of(info.key_count, 'key')} at revision {info.revision}, {size} bytes"
    _show(settings, info, f"{'stdout' if to_stdout else file}: {summary}", err=to_stdout)


def _finish_signature(path: Path, signature: bytes, info: BackupInfo, *, is_written: bool) -> None:
    """Replaces the signature of an earlier backup with this name. The backup is usable without one."""
    try:
        if not signature:
            warn(f"{info.node_id} did not sign this backup, so only `qkms backup verify` can check it")
            path.unlink(missing_ok=True)
        elif not is_written:
            replace_file(path, signature.decode("ascii", "replace"))
    except OSError as error:
        warn(f"the backup is saved, but not its signature {path}: {error.strerror}")


@backup.command(cls=secrets.SecretCommand)
@click.argument("file", type=options.FileName())
@secrets.passphrase_file
@secrets.share_files
@options.common
def verify(settings: Settings, file: str, passphrase_file: str | None, share_files: tuple[str, ...]) -> None:
    """Verify the backup FILE (- for stdin) offline.

    Decrypts the whole file with its passphrase or recovery shares, and checks every byte. `qkms backup check`
    needs neither.
    """
    with open_seekable(file) as source:
        opened = open_backup(source, *read_backup_secret(source, passphrase_file, share_files), UNCHECKED)
        check = verify_file(source, opened)
    if opened.passphrase_truncated:
        warn(
            "only the first line of the passphrase file protects this backup, and it may be easy to guess; save "
            "a new backup, and delete this one"
        )
    info = check.info
    _show(
        settings,
        info,
        f"{describe_input(file)}: intact; {count_of(info.key_count, 'key')} of cluster {info.cluster_id} "
        f"at revision {info.revision}, {count_of(check.records, 'record')} in {check.size} bytes",
    )


backup.add_command(check_command)
backup.add_command(restore)


def _show(settings: Settings, info: BackupInfo, text: str, *, err: bool = False) -> None:
    if settings.json:
        print_json(info, err=err)
    else:
        click.echo(text, err=err)


backup.add_command(recover)
