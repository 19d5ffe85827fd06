"""`qkms backup recover`: brings key versions from a backup into the running cluster."""

from collections.abc import Sequence
from datetime import datetime
from functools import partial
from pathlib import Path

import click

from qkms.cli.parameters import STREAM, DiskPath
from qkms.cli.times import TimeType
from qkms.fs import lookup
from qkms_client.backups.backup_file import is_made_before, read_info
from qkms_client.cli import options
from qkms_client.cli.clients.secret_route import choose_recipient
from qkms_client.cli.commands.backups.backup_choice import (
    branch_option,
    choose_each_history,
    find_audit_copy,
    find_segments,
    list_backups_of,
)
from qkms_client.cli.commands.backups.backup_input import open_seekable, read_backup_secret, read_secrets_of
from qkms_client.cli.commands.backups.backup_search import Source, search_backups
from qkms_client.cli.commands.backups.restore import (
    STEP_S,
    build_progress,
    ca_option,
    check_signature,
    list_folders,
    load_trusted,
    signature_option,
)
from qkms_client.cli.files import secrets
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.output import print_json, print_lines, warn
from qkms_client.types.restore import VersionRecovery


@click.command(cls=secrets.SecretCommand)
@click.argument("file", type=options.FileName())
@click.argument("names", nargs=-1, required=True, metavar="KEY[/versions/N]...")
@click.option("--at", type=TimeType(), help="Take the versions as they were just before this time.")
@click.option("--replace-destroyed", is_flag=True, help="Also bring back what this cluster destroyed or deleted.")
@click.option("--dry-run", is_flag=True, help="Check everything, and report; change nothing.")
@click.option(
    "--audit",
    multiple=True,
    type=DiskPath(exists=True),
    metavar="PATH",
    help="The audit log after the backup, for later compromises; may be repeated. Default: `audit` beside FILE.",
)
@click.option("--no-audit", is_flag=True, help="Take no compromises from `audit` or later states beside FILE.")
@ca_option
@signature_option
@branch_option
@click.option("--node", help="Recover through this node, in your site. Default: the profile's first.")
@secrets.passphrase_file
@secrets.share_files
@options.common
def recover(
    settings: Settings,
    file: str,
    names: tuple[str, ...],
    at: datetime | None,
    replace_destroyed: bool,
    dry_run: bool,
    audit: tuple[Path, ...],
    no_audit: bool,
    ca_file: Path | None,
    ignore_signature: bool,
    branch: str,
    node: str | None,
    passphrase_file: str | None,
    share_files: tuple[str, ...],
) -> None:
    """Bring key versions from FILE, or a backup folder, into the running cluster.

    Undoes a destruction without an outage, and saves the keys of a second history. KEY stands for all its
    versions. In a folder, it searches every history, and for an erased KEY/versions/N every backup. Versions come
    back SUSPENDED, or COMPROMISED if they were marked so. Only a KMIP object can become active again. A missing
    key comes back disabled. Nothing else changes.

    \b
    Examples:
      qkms backup recover /mnt/backups payments/versions/1 --replace-destroyed
      qkms backup recover other-side.backup payments letters --dry-run
    """
    if no_audit and audit:
        raise click.UsageError("--no-audit cannot be combined with --audit")
    is_folder = file != STREAM and lookup.is_dir(Path(file))
    backups = choose_each_history(Path(file), at, branch) if is_folder else [Path(file)]
    file = str(backups[0]) if is_folder else file
    if is_folder and len(backups) == 1:
        print_lines(f"using {file}, which reaches furthest{' before that time' if at else ''}", err=True)
    if not audit and not no_audit and file != STREAM and (beside := find_audit_copy(Path(file))):
        audit = (beside,)
    segments = None if file == STREAM else find_segments(Path(file))
    folders = [] if no_audit else list_folders(Path(file), segments, audit, is_chosen=is_folder)
    with open_seekable(file) as source, settings.client() as client:
        if not is_made_before(info := read_info(source), at):
            raise click.UsageError(f"{file} has changes from after --at; name an older backup")
        trusted, ca = load_trusted(settings, ca_file)
        if not ignore_signature:
            check_signature(trusted, file, info, dry_run=dry_run)
            for path in backups[1:]:
                with open_seekable(str(path)) as other:
                    check_signature(trusted, str(path), read_info(other), dry_run=dry_run)
        if len(backups) == 1:
            passphrase, shares = read_backup_secret(source, passphrase_file, share_files, has_others=bool(folders))
        else:
            passphrase, shares = read_secrets_of(backups, passphrase_file, share_files)
        recover_from = partial(
            client.recover_versions,
            node=choose_recipient(client, node, "the backup's roots", settings.timeout),
            passphrase=passphrase,
            shares=shares,
            ca=ca,
            segments=segments,
            folders=folders,
            branch=branch,
            audit=audit,
            at=at,
            replace_destroyed=replace_destroyed,
            ignore_signature=ignore_signature or dry_run,
            progress=build_progress(),
            timeout=settings.timeout or STEP_S,
        )

        def search(place: Source, wanted: Sequence[str], is_dry_run: bool) -> VersionRecovery:
            with open_seekable(str(place.path)) as each:
                early = bool(place.erased)
                return recover_from(
                    each, names=wanted, skip_missing=True, dry_run=is_dry_run, before_erasure=early
                )

        if is_folder:
            older = partial(list_backups_of, Path(file).parent, backups, at)
            outcome = search_backups(backups, names, search, older, dry_run=dry_run)
        else:
            outcome = recover_from(source, names=names, dry_run=dry_run, before_erasure=len(names) == 1)
    if settings.json:
        print_json(outcome)
    else:
        _show(outcome)
    for warning in outcome.warnings:
        warn(warning)


def _show(outcome: VersionRecovery) -> None:
    for each in outcome.versions:
        what = ("would come back" if outcome.dry_run else "recovered") if each.added else "already here"
        print_lines(f"{each.name}: {what}, {each.state}{each.note and '; '}{each.note}")
    if outcome.dry_run:
        print_lines("dry run: nothing has changed")
    elif any(each.added and each.state == "SUSPENDED" for each in outcome.versions):
        steps = "qkms keys enable KEY VERSION; if its key is disabled, also qkms keys enable KEY"
        print_lines(f"To let a version decrypt or verify again: {steps}", err=True)
