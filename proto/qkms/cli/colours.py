"""Colours words on a terminal. A colour only repeats what its words say, so nothing is lost without it.

Colour codes are control characters, which `escaping` keeps off the streams so that a key's label cannot take over
the terminal. Coloured text must go around that guard: escape it first, then `paint` it, and `print_painted` it.
"""

import os
import sys
from enum import Enum
from typing import Self

import click

from qkms.cli.escaping import bypass_escaping


class Tone(Enum):
    """What a word means for its reader. The value is click's name of the colour."""

    GOOD = "green"
    HINT = "cyan"
    WARNING = "yellow"
    BAD = "red"


class Marked(str):
    """Plain text with the tone that it gets when it is printed. Until then, it can be measured like any text."""

    tone: Tone | None

    def __new__(cls, text: str, tone: Tone | None) -> Self:
        """Marks the text."""
        marked = super().__new__(cls, text)
        marked.tone = tone
        return marked


def get_tone(value: object) -> Tone | None:
    """Returns the tone of marked text, and None for any other value."""
    return value.tone if isinstance(value, Marked) else None


def paint(text: str, tone: Tone | None, *, err: bool = False) -> str:
    """Colours text for stdout, or for stderr. A pipe, NO_COLOR and TERM=dumb leave it unchanged."""
    if tone is None or os.environ.get("NO_COLOR") or os.environ.get("TERM", "dumb") == "dumb":
        return text
    return click.style(text, fg=tone.value) if (sys.stderr if err else sys.stdout).isatty() else text


def print_painted(text: str, *, err: bool = False) -> None:
    """Prints text with its colours. The caller must have escaped everything that the text was made from."""
    click.echo(text, file=bypass_escaping(sys.stderr if err else sys.stdout))
