"""Reads passphrases, PINs and recovery shares from files, stdin or a hidden prompt, never from arguments.

Arguments are visible in the process list and in the shell's history, and
environment variables in /proc.
"""

import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from qkms.cli.parameters import STREAM, describe_input
from qkms.crypto.recovery import CHARACTERS, PREFIX, is_cut_short, read_share
from qkms.errors import InvalidInput, SharesRejected
from qkms.fs.passphrases import (
    check_new_passphrase,
    parse_passphrase,
)
from qkms.fs.text import keep_ascii
from qkms_client.cli.files.data import read_data
from qkms_client.cli.options import FileName
from qkms_client.cli.printing.output import warn
from qkms_client.errors import RecoveryFailed

_SHARE = re.compile(
    rf"{PREFIX[:-1]}(?=-\w|[\s-]*(?:\w{{8}}|$))[\s-]*((?:[\s-]*\w){{0,{CHARACTERS}}}(?:\w+|-$)?)", re.IGNORECASE
)
"""A share, or its start, among other text. A sentence that only mentions the prefix does not match."""
_SHARE_PART = re.compile(r"[a-zA-Z2-7\s-]+")
_LIKE_A_SHARE = re.compile(r"(?:\b[a-zA-Z0-9]{8}-){3}")


class SecretCommand(click.Command):
    """A command that reads a secret. It does not echo an extra argument, which is probably that secret."""

    allow_extra_args = True

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """See click.Command."""
        if super().parse_args(ctx, args) and not ctx.resilient_parsing:
            ctx.fail("unexpected extra argument; give a secret in a file, on stdin or at the prompt")
        return []


def passphrase_file[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --passphrase-file."""
    return click.option(
        "--passphrase-file",
        type=FileName(),
        metavar="FILE",
        help='Read the passphrase from the first line of FILE, or all of a binary FILE; "-" for stdin.',
    )(command)


def share_files[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds --share-file."""
    return click.option(
        "--share-file",
        "share_files",
        type=FileName(),
        multiple=True,
        metavar="FILE",
        help="File with one or more recovery shares; may be repeated. Default: stdin, or a prompt at a terminal.",
    )(command)


def read_secret(source: str | None, what: str, *, confirm: bool = False) -> bytes:
    """Reads `source` or a prompt, for `qkms.fs.passphrases`; `confirm`: asks twice. Raises UsageError."""
    if source in (None, STREAM) and sys.stdin.isatty():
        typed: str = click.prompt(what, hide_input=True, confirmation_prompt=confirm, err=True)
        return typed.encode()
    if source is None:
        raise click.UsageError(f"the {what.lower()} is required: give a file, or run the command at a terminal")
    content = read_secret_file(source, what.lower())
    if not content.strip(b"\r\n"):
        raise click.UsageError(f"the {what.lower()} is empty")
    return content


def read_new_passphrase(source: str | None) -> bytes:
    """Like `read_secret`, for a passphrase that is being set. Raises click.UsageError."""
    content = read_secret(source, "Passphrase", confirm=True)
    if not parse_passphrase(content):
        raise click.UsageError("the passphrase is empty; write it in the first line")
    try:
        if pitfall := check_new_passphrase(content):
            warn(pitfall)
    except InvalidInput as error:
        raise click.UsageError(str(error)) from None
    return content


def read_secret_file(source: str, what: str) -> bytes:
    """Reads a file or stdin. Raises click.UsageError, without a name that may be the secret itself."""
    if source != STREAM:
        try:
            Path(source).stat()
        except OSError as error:
            raise click.UsageError(
                f"cannot read the file with the {what}: {error.strerror}; give the name of a file or -, not the "
                "secret itself"
            ) from None
    return read_data(source, encoded=False)


def read_shares(sources: tuple[str, ...]) -> list[str]:
    """Reads recovery shares from files, stdin or a hidden prompt. Raises click.UsageError."""
    if sources:
        found = [share for source in sources for share in _read_share_file(source)]
    elif sys.stdin.isatty():
        found = []
        while text := click.prompt(
            f"Rest of share {len(found)}"
            if found and is_cut_short(found[-1])
            else f"Share {len(found) + 1} (leave empty to finish)",
            hide_input=True,
            default="",
            show_default=False,
            err=True,
        ):
            if _continues(found, text):
                found[-1] += text
            else:
                found += shares_of(text.encode()) or [text]
    else:
        found = shares_of(read_data(STREAM, encoded=False), describe_input(STREAM))
    if not found:
        raise click.UsageError(f"no recovery share was given; a share begins with {PREFIX}")
    return found


def shares_of(text: bytes, source: str = "the input") -> list[str]:
    """Finds recovery shares anywhere in the lines of a text, also those that a mail program has wrapped.

    Warns of a line that looks like a share, but lacks the prefix.
    """
    # Shares are ASCII. Files that were concatenated may each have their own encoding and byte order mark.
    found: list[str] = []
    for number, line in enumerate(keep_ascii(text).decode().splitlines(), start=1):
        part = line.lstrip("> \t").rstrip("\"'`*,.;) \t").removesuffix("=")  # quoted-printable wraps with =
        if rests := _SHARE.findall(part):
            found += [PREFIX + rest for rest in rests]
        elif _continues(found, part):
            found[-1] += part
        elif _LIKE_A_SHARE.search(part):
            warn(f"skipped line {number} of {source}: it looks like a recovery share, but lacks {PREFIX}")
    return found


def _continues(shares: list[str], line: str) -> bool:
    """The prefix has a 1, so the start of another share is no continuation."""
    return bool(shares and is_cut_short(shares[-1]) and _SHARE_PART.fullmatch(line))


def _read_share_file(source: str) -> list[str]:
    shares = shares_of(read_data(source, encoded=False), describe_input(source))
    if not shares:
        warn(f"skipped {describe_input(source)}: it has no recovery share, which begins with {PREFIX}")
    for number, share in enumerate(shares, start=1):
        try:
            read_share(share)
        except SharesRejected as error:
            raise RecoveryFailed(f"share number {number} of {describe_input(source)}: {error}") from None
    return shares
