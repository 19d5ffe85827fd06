"""What the commands of `qkms-kme` share: option parsing, and the format of errors and help."""

import sys
from typing import NoReturn

import click

from qkms.cli.parameters import expand_prefixes

PROGRAM = "qkms-kme"
BAD_INPUT = 2
"""Exit status when the caller must correct an option or a file."""


class KmeCommand(click.Command):
    """A command that accepts unique prefixes of its long options, as every release has."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parses the arguments."""
        return super().parse_args(ctx, expand_prefixes(ctx, args))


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
