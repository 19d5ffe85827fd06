"""`qkms backup check`: verifies backups and the histories in a folder, without their key."""

import os
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

import click
from cryptography import x509

from qkms.backups.signature import read_signature
from qkms.cli.parameters import DiskPath, Duration
from qkms.crypto.unreadable import UNREADABLE
from qkms.durations import describe_duration
from qkms.errors import BackupRejected
from qkms.fs import lookup
from qkms.fs.pem import PemSource, read_pem
from qkms.plurals import count_of
from qkms_client.backups.backup_file import read_info
from qkms_client.backups.backup_signer import find_signature, verify_signature
from qkms_client.backups.inventory import take_inventory
from qkms_client.backups.segments import reject_broken_link
from qkms_client.cli import options
from qkms_client.cli.commands.backups.backup_choice import advise_access, describe_rivals, find_segments
from qkms_client.cli.commands.backups.folder_report import CheckedHistory, describe_history, judge_history
from qkms_client.cli.options import Settings
from qkms_client.cli.printing.failure import UNTRUSTED
from qkms_client.cli.printing.output import print_json, print_lines, warn
from qkms_client.errors import BackupInvalid, ProfileInvalid
from qkms_client.profile import VARIABLE
from qkms_client.profile.variables import LOGIN
from qkms_client.types.roots import BackupInfo


@dataclass(frozen=True)
class Checked:
    """The result for one file. `signer`: its SPIFFE id; empty if it was not verified.

    `segments_until`: how far segments continue it, and `history`: what else the folder has. Only the backup that
    reaches furthest in its history has these two.
    """

    file: str
    intact: bool
    signer: str = ""
    problem: str = ""
    info: BackupInfo | None = None
    segments_until: datetime | None = None
    history: CheckedHistory | None = None


@click.command()
@click.argument("paths", metavar="PATH...", nargs=-1, required=True, type=DiskPath(exists=True))
@click.option(
    "--ca",
    "ca_file",
    type=DiskPath(dir_okay=False),
    help="Certificates of the CAs that the cluster had at the time. Default: the profile's.",
)
@click.option(
    "--signature",
    "signature_file",
    type=DiskPath(dir_okay=False),
    help="The signature of a single backup. Default: PATH.signature.",
)
@click.option(
    "--max-age",
    type=Duration(min_open=True),
    help="Fail if a PATH ends longer ago than this, such as 7h. Allow for [backup] interval_hours.",
)
@options.common
def check(
    settings: Settings,
    paths: tuple[Path, ...],
    ca_file: Path | None,
    signature_file: Path | None,
    max_age: float | None,
) -> None:
    """Check backups offline, without shares or passphrase.

    Each PATH is a backup, or a folder with files named *.backup. The check proves that a node under the CA wrote
    exactly these bytes; without a CA or a profile, only that they are undamaged. Only `qkms backup verify` proves
    that your shares open a backup.

    For a folder, it shows each history, where it forked, and how far a restore would reach. Segments are not
    signed: `qkms backup restore --dry-run` authenticates them.

    The exit code is 6 if a backup fails or has no signature, if a restore would lack changes because of damage or
    a gap, or if --max-age is exceeded.

    \b
    Examples:
      qkms backup check /mnt/backups/keys.backup
      qkms backup check /mnt/backups --max-age 7h
    """
    files = [file for path in paths for file in _list_backups(path)]
    if signature_file is not None and len(files) > 1:
        raise click.UsageError("--signature belongs to one backup; check them one by one")
    trusted = load_cas(settings, ca_file)
    results = []
    for file in files:
        results.append(result := check_file(file, signature_file, trusted))
        if not settings.json:
            print_lines(_describe(result))
    failures = []
    for path in paths:
        if lookup.is_dir(path):
            problems, end_time = _check_folder(path, results, is_quiet=settings.json)
            failures += problems
        else:
            end_time = next((x.info.create_time for x in results if x.info and x.file == str(path)), None)
        if max_age and end_time and (age_s := (datetime.now(UTC) - end_time).total_seconds()) > max_age:
            failures.append(f"{path} ends {describe_duration(int(age_s))} ago; see `qkms status`, and the mount")
    if settings.json:
        print_json(results)
    for failure in failures:
        print_lines(f"qkms: {failure}", err=True)
    if failures or not all(result.intact for result in results):
        raise click.exceptions.Exit(UNTRUSTED)


def check_file(file: Path, signature_file: Path | None, trusted: list[x509.Certificate]) -> Checked:
    """Checks one backup. Without `trusted` CAs, it finds damage but no forgery."""
    try:
        with file.open("rb") as source:
            info = read_info(source)
            signature_file = signature_file or find_signature(file)
            if not lookup.exists(signature_file):
                raise BackupRejected(f"{signature_file} is missing, so only `qkms backup verify` can check it")
            signer = verify_signature(source, info, read_signature(signature_file), trusted)
    except BackupInvalid as error:
        return Checked(str(file), False, problem=error.message)
    except BackupRejected as error:
        return Checked(str(file), False, problem=str(error))
    except OSError as error:
        return Checked(str(file), False, problem=_describe_unreadable(error, file))
    return Checked(str(file), True, signer, info=info)


def _check_folder(folder: Path, results: list[Checked], *, is_quiet: bool) -> tuple[list[str], datetime | None]:
    """Adds the histories of a folder to `results`. Returns what fails, and the time that a restore reaches."""
    try:
        reject_broken_link(folder / "audit")
        audit = lookup.list_folder(folder / "audit")
        inventory = take_inventory(folder, lists_files=True)
        judged = [(each, judge_history(inventory, each, audit)) for each in inventory.histories]
    except BackupInvalid as error:
        return [error.message], None
    except OSError as error:
        return [_describe_unreadable(error, folder)], None
    failures = []
    ends = dict[str, datetime]()
    for stored, history in judged:
        if not is_quiet:
            print_lines("", *describe_history(history))
        for warning in stored.reaches[0].warnings if stored.reaches else ():
            warn(warning)
        if history.is_current and history.problem:
            failures.append(f"history {history.id} in {folder} is incomplete: {history.problem}")
        if history.is_current and history.end_time:
            ends[history.cluster_id] = max(ends.get(history.cluster_id, history.end_time), history.end_time)
        for place, result in enumerate(results):
            if result.file == history.backup:
                until = history.end_time if find_segments(Path(result.file)) else None
                described = replace(result, segments_until=until, history=history)
                if result.history is None:
                    results[place] = described
                else:  # two branches continue this backup
                    results.append(described)
                break
    for cluster_id in ends:
        if len(current := inventory.list_current(cluster_id)) > 1:
            warn(
                f"{describe_rivals(folder, current)}; a restore will ask which. Each may hold the only copy of a "
                "key; see docs/operate/recovery.md"
            )
    return failures, min(ends.values(), default=None)


def _describe_unreadable(error: OSError, path: Path) -> str:
    problem = f"cannot read {error.filename or path}: {error.strerror or error}"
    return "; ".join(filter(None, (problem, advise_access(problem))))


def _list_backups(path: Path) -> list[Path]:
    if not lookup.is_dir(path):
        return [path]
    try:
        found = sorted(each for each in path.iterdir() if each.suffix == ".backup")
    except OSError as error:
        raise click.UsageError(_describe_unreadable(error, path)) from None
    if not found:
        raise click.UsageError(f"{path} has no file named *.backup; name the files, or another folder")
    return found


def load_cas(settings: Settings, ca_file: Path | None) -> list[x509.Certificate]:
    """Reads the CAs of a file, else of the profile. Raises click.UsageError, ProfileInvalid."""
    source: PemSource
    try:
        source = ca_file or settings.load_profile().ca
    except ProfileInvalid as error:
        if settings.profile is not None or os.environ.get(VARIABLE) or os.environ.get(LOGIN):
            raise
        warn(f"the signer is not verified, so a forgery would pass; give --ca FILE ({error.message})")
        return []
    try:
        return x509.load_pem_x509_certificates(read_pem(source))
    except OSError as error:
        raise click.UsageError(f"cannot read {source}: {error.strerror}") from None
    except UNREADABLE:
        raise click.UsageError(f"{source} has no valid certificate in PEM; name the cluster's ca.pem") from None


def _describe(result: Checked) -> str:
    info = result.info
    if info is None:
        return f"{result.file}: FAILED: {result.problem}"
    signed = f"signed by {result.signer}" if result.signer else "signer not verified"
    key = f"recovery set {info.recovery_set_id}" if info.recovery_set_id else "a passphrase"
    return (
        f"{result.file}: intact, {signed}; {count_of(info.key_count, 'key')} of cluster {info.cluster_id} "
        f"on {info.create_time:%Y-%m-%d %H:%M} UTC, encrypted to {key}"
    )
