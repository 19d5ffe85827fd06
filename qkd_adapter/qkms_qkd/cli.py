"""What the commands of `qkms-kme` share: the form of their errors and of their help."""

import sys
from typing import Any, NoReturn

import click

from qkms.cli import exits
from qkms.cli.program import Program

PROGRAM = "qkms-kme"
BAD_INPUT = 2
"""Exit status when the caller must correct an option or a file."""


class KmeProgram(Program):
    """The command group of `qkms-kme`."""

    def main(self, *args: Any, **extra: Any) -> Any:
        """Runs the program under its own name, also when started with `python -m`."""
        return super().main(*args, **{"prog_name": PROGRAM, **extra})

    def ending(self, ctx: click.Context, error: BaseException) -> tuple[str, int]:
        """Reports an OSError as it is: here it comes from a listener or a store more often than from stdout."""
        text, status = super().ending(ctx, error)
        if text and isinstance(error, OSError):
            text = f"{PROGRAM}: {exits.system_fault(error)}"
        return text, status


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
