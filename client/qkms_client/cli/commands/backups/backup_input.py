"""Opens a backup file, and asks for what decrypts it."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import click

from qkms_client.backups.backup_file import make_seekable, read_info
from qkms_client.cli.files import secrets
from qkms_client.cli.files.data import open_input
from qkms_client.cli.printing.output import warn


def read_backup_secret(
    source: BinaryIO, passphrase_file: str | None, share_files: tuple[str, ...], *, has_others: bool = False
) -> tuple[bytes | None, list[str]]:
    """Asks for the passphrase or the recovery shares, whichever the backup's header names.

    If it `has_others` to be compared with, the other kind of secret is read too, provided its files were named.
    """
    info = read_info(source)
    if info.recovery_set_id:
        click.echo(f"this backup needs shares of recovery set {info.recovery_set_id}", err=True)
        if passphrase_file is not None and not has_others:
            warn("--passphrase-file is not used: this backup has no passphrase")
        shares = secrets.read_shares(share_files)
        is_wanted = has_others and passphrase_file is not None
        return secrets.read_secret(passphrase_file, "Passphrase") if is_wanted else None, shares
    if share_files and not has_others:
        warn("--share-file is not used: this backup needs a passphrase")
    passphrase = secrets.read_secret(passphrase_file, "Passphrase")
    return passphrase, secrets.read_shares(share_files) if share_files and has_others else []


def read_secrets_of(
    backups: Sequence[Path], passphrase_file: str | None, share_files: tuple[str, ...]
) -> tuple[bytes | None, list[str]]:
    """For several backups: reads the secrets that were named, or else asks for that of the first backup."""
    if passphrase_file is None and not share_files:
        with open_seekable(str(backups[0])) as source:
            return read_backup_secret(source, None, ())
    passphrase = None if passphrase_file is None else secrets.read_secret(passphrase_file, "Passphrase")
    return passphrase, secrets.read_shares(share_files) if share_files else []


@contextmanager
def open_seekable(file: str) -> Iterator[BinaryIO]:
    """Opens a backup. Its header is read twice, so a pipe is copied to a temporary file, still encrypted."""
    with open_input(file) as source, make_seekable(source) as seekable:
        yield seekable
