"""What the commands of `qkms-kme` share: the format of errors and help."""

import sys
from typing import NoReturn

import click

PROGRAM = "qkms-kme"
BAD_INPUT = 2
"""Exit status when the caller must correct an option or a file."""


def report(message: object) -> None:
    """Prints an error or a warning on stderr."""
    print(f"{PROGRAM}: {message}", file=sys.stderr)


def fail(message: object, status: int = BAD_INPUT) -> NoReturn:
    """Prints an error and ends the command."""
    report(message)
    raise click.exceptions.Exit(status)


def verbatim(text: str) -> str:
    """Marks every paragraph of a help text so that click keeps its line breaks."""
    return "\n\n".join(f"\b\n{paragraph}" for paragraph in text.split("\n\n"))
