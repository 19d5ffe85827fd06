"""Lays out tables: within the terminal's width for a person, and with one line per row for a script."""

import os
import re
import sys
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, islice
from tempfile import SpooledTemporaryFile

from qkms.cli.colours import get_tone, paint

DEFAULT_WIDTH = 100
"""The width of a terminal that does not report its size."""
MIN_WIDTH = 40
"""A narrower terminal wraps the lines itself."""
UNKNOWN = "-"
"""A cell without a value."""

_SPOOLED_BYTES = 8 << 20
_BREAKS = re.compile(r"( +|(?<=,))")
"""Where a value may wrap: at spaces, and after the commas of a list."""


def format_table(lines: Sequence[Sequence[str]], optional: Sequence[str] = ()) -> str:
    """Formats headings and rows for stdout. A pipe gets every column.

    A terminal that is too narrow loses the columns that `list_omitted` names. If the others still do not fit, the
    last ones follow below their row. `Marked` cells get their colour.
    """
    if not is_terminal():
        return align(lines)
    omitted = list_omitted(lines, optional)
    kept = [[cell for name, cell in zip(lines[0], line, strict=True) if name not in omitted] for line in lines]
    return _fold(kept, measure_terminal())


def format_long_table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    """Yields the text of `format_table` in parts of whole lines. Cells must have no control characters.

    The widths of the columns are known only after the last row. For a pipe, a long table waits in a temporary file
    until then.
    """
    if is_terminal():
        yield format_table([headings, *rows])
        return
    widths = [0] * len(headings)
    with SpooledTemporaryFile(_SPOOLED_BYTES, "w+", encoding="utf-8", newline="\n") as waiting:
        for cells in chain([headings], rows):
            widths = list(map(max, widths, map(len, cells), strict=False))
            waiting.write("\t".join(cells) + "\n")
        waiting.seek(0)
        while part := list(islice(waiting, 100)):
            yield "\n".join(
                "  ".join(map(str.ljust, line[:-1].split("\t"), widths, strict=False)).rstrip() for line in part
            )


def list_omitted(lines: Sequence[Sequence[str]], optional: Sequence[str]) -> list[str]:
    """Returns the headings in `optional` for which the terminal has no room. The first ones get room first.

    In a table with optional columns, those without any value are optional too, and get room last.
    """
    if not optional or not is_terminal():
        return []
    empty = [name for name, *cells in zip(*lines, strict=True) if set(cells) == {UNKNOWN}]
    ranked = [name for name in optional if name in lines[0] and name not in empty] + empty
    widths = [each + 2 for each in measure_columns(lines)]
    wanted = {name: widths[lines[0].index(name)] for name in ranked}
    room = measure_terminal() + 2 - sum(widths) + sum(wanted.values())
    omitted = []
    for name, width in wanted.items():
        if width <= room:
            room -= width
        else:
            omitted.append(name)
    return omitted


def measure_terminal() -> int:
    """Returns the current width of the terminal at stdout."""
    try:
        return max(os.get_terminal_size(sys.stdout.fileno()).columns or DEFAULT_WIDTH, MIN_WIDTH)
    except OSError, ValueError:
        return DEFAULT_WIDTH


def is_terminal() -> bool:
    """Whether a person reads stdout, and not a script that relies on its format."""
    return sys.stdout.isatty()


def align(lines: Sequence[Sequence[str]]) -> str:
    """One line per row, however wide."""
    widths = measure_columns(lines)
    return "\n".join("  ".join(map(_pad, line, widths, strict=False)).rstrip() for line in lines)


def measure_columns(lines: Sequence[Sequence[str]]) -> list[int]:
    """The width of each column."""
    return [max(map(len, column)) for column in zip(*lines, strict=True)]


def wrap_value(value: str, label: str, width: int) -> list[str]:
    """Lines within `width`: the first begins with the label, and the others are indented as far."""
    above = []
    if len(label) + max(map(len, _BREAKS.split(value))) > width:  # a long identifier gets a line of its own
        above = [label.rstrip()]
        label = " " * 6
    wrapper = textwrap.TextWrapper(width, label, " " * len(label), break_on_hyphens=False)
    wrapper.wordsep_simple_re = _BREAKS
    return above + (wrapper.wrap(value) or [label.rstrip()])


def _pad(cell: str, width: int) -> str:
    return paint(cell, get_tone(cell)) + " " * (width - len(cell))


def _fold(lines: Sequence[Sequence[str]], width: int) -> str:
    """Formats a table that is too wide, by moving the columns that do not fit below their row.

    Wrapping inside narrow columns would cut identifiers, which people copy.
    """
    kept = sum(end <= width + 2 for end in accumulate(each + 2 for each in measure_columns(lines)))
    heading, *rows = align([line[:kept] for line in lines]).split("\n")
    folded = [heading]
    for row, cells in zip(rows, lines[1:], strict=True):
        folded += [row, *_pack(zip(lines[0][kept:], cells[kept:], strict=True), width)]
    return "\n".join(folded).lstrip("\n")  # if not even the first column fits, blank lines separate the rows


def _pack(fields: Iterable[tuple[str, str]], width: int) -> list[str]:
    """Indented lines with as many fields as fit, without those that have no value."""
    lines: list[str] = []
    room = 0
    for name, value in fields:
        if value == UNKNOWN:
            continue
        label = f"  {name}: " if name else "  "
        if len(label + value) <= room:
            lines[-1] += paint(label + value, get_tone(value))
            room -= len(label + value)
        else:
            wrapped = wrap_value(value, f"  {label}", width)
            lines += [paint(line, get_tone(value)) for line in wrapped]
            room = width - len(wrapped[0]) if len(wrapped) == 1 else 0
    return lines
