"""Durations, names, paths and abbreviated options on the command line. The file name "-" means stdin or stdout.

A name that may be "-" stays a string, because `Path` turns "./-" into "-".
"""

import sys
from collections.abc import Iterable
from itertools import islice
from pathlib import Path
from typing import Any

import click

from qkms.durations import UNIT_SECONDS, describe_duration, parse_duration
from qkms.fs.bounded import read_bounded, read_file
from qkms.fs.redaction import redact


class Duration(click.ParamType):  # type: ignore[type-arg]  # not generic before click 8.4
    """A duration such as 90s or P30D. The value, its limits and a bare number are in `unit`."""

    name = "duration"

    def __init__(
        self, minimum: float = 0, maximum: float | None = None, *, unit: str = "s", min_open: bool = False
    ) -> None:
        self.min = minimum
        self.max = maximum
        self.unit = unit
        self.min_open = min_open

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Parses the duration. Raises click.BadParameter."""
        try:
            amount = parse_duration(str(value), self.unit)
        except ValueError as error:
            self.fail(f"{value!r} {error}", param, ctx)
        if amount < self.min or (self.min_open and amount == self.min):
            limit = f"{'more than' if self.min_open else 'at least'} {self._describe(self.min)}"
        elif self.max is not None and amount > self.max:
            limit = f"at most {self._describe(self.max)}"
        else:
            return amount
        raise click.BadParameter(f"{value!r} is {self._describe(amount)}; it must be {limit}", ctx, param)

    def _describe(self, amount: float) -> str:
        return describe_duration(amount * UNIT_SECONDS[self.unit])


class Name(click.Choice):  # type: ignore[type-arg]  # its values are strings or members of an enumeration
    """One of several names, in any case and with any punctuation: ML-DSA-65 is also ml_dsa_65."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Returns the choice as it was declared. Raises click.BadParameter."""
        names = [self.normalize_choice(each, ctx) for each in self.choices]
        return super().convert(respell(self.normalize_choice(value, ctx), names), param, ctx)


def respell(text: str, names: Iterable[str]) -> str:
    """Returns the name that differs from the text only in case and punctuation, or else the text."""
    return next((name for name in names if _keep_letters(name) == _keep_letters(text)), text)


def _keep_letters(text: str) -> str:
    return "".join(filter(str.isalnum, text.casefold()))


class DiskPath(click.Path):
    """A path that no stream can replace, such as a folder, a socket or a file that is both read and written."""

    def __init__(self, **checks: bool) -> None:
        super().__init__(path_type=Path, **checks)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Checks the path. Raises click.BadParameter."""
        if value == STREAM:
            self.fail(NO_STREAM, param, ctx)
        return super().convert(value, param, ctx)


def expand_prefixes(ctx: click.Context, args: list[str]) -> list[str]:
    """Replaces each unique prefix of a long option with its full name, as `getopt_long` does."""
    takes_value = {
        name: not param.is_flag
        for param in ctx.command.get_params(ctx)
        if isinstance(param, click.Option)
        for name in (*param.opts, *param.secondary_opts)
    }
    expanded: list[str] = []
    words = iter(args)
    for word in words:
        if word == "--" or not (word.startswith("-") or ctx.allow_interspersed_args):
            return [*expanded, word, *words]
        name, equals, value = word.partition("=")
        matches = [option for option in takes_value if option.startswith(name)]
        if name.startswith("--") and len(matches) == 1:
            name = matches[0]
        expanded.append(name + equals + value)
        if takes_value.get(name) and not equals:
            expanded += islice(words, 1)
    return expanded


STREAM = "-"
NO_STREAM = "must be a path on disk, but - means stdin or stdout; write ./- for that name"


def read_input(name: str | Path) -> bytes:
    """Reads a file, or stdin for the string "-". Raises OSError."""
    return read_bounded(sys.stdin.buffer) if name == STREAM else read_file(Path(name))


def describe_input(name: str | Path) -> str:
    """Names an input in a message, unless it looks like a secret given in place of a file name."""
    return "stdin" if name == STREAM else redact(str(name))
