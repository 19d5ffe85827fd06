"""Lays out tables: within 100 columns for a person at a terminal, and with one line per row for a script."""

import re
import sys
import textwrap
from collections.abc import Iterable, Sequence
from itertools import accumulate

WIDTH = 100
"""Columns that output for a terminal stays within."""
UNKNOWN = "-"
"""A cell without a value."""

_BREAKS = re.compile(r"( +|(?<=,))")
"""Where a value may wrap: at spaces, and after the commas of a list."""


def format_table(lines: Sequence[Sequence[str]], width: int = WIDTH) -> str:
    """Formats headings and rows for stdout. On a terminal, columns that do not fit follow below their row."""
    return _fold(lines, width) if is_terminal() else align(lines)


def is_terminal() -> bool:
    """Whether a person reads stdout, and not a script that relies on its format."""
    return sys.stdout.isatty()


def align(lines: Sequence[Sequence[str]]) -> str:
    """One line per row, however wide."""
    widths = measure_columns(lines)
    return "\n".join("  ".join(c.ljust(w) for c, w in zip(line, widths, strict=True)).rstrip() for line in lines)


def measure_columns(lines: Sequence[Sequence[str]]) -> list[int]:
    """The width of each column."""
    return [max(map(len, column)) for column in zip(*lines, strict=True)]


def wrap_value(value: str, label: str, width: int = WIDTH) -> list[str]:
    """Lines within `width`: the first begins with the label, and the others are indented as far."""
    above = []
    if len(label) + max(map(len, _BREAKS.split(value))) > width:  # a long identifier gets a line of its own
        above = [label.rstrip()]
        label = " " * 6
    wrapper = textwrap.TextWrapper(width, label, " " * len(label), break_on_hyphens=False)
    wrapper.wordsep_simple_re = _BREAKS
    return above + (wrapper.wrap(value) or [label.rstrip()])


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
            lines[-1] += label + value
            room = width - len(lines[-1])
        else:
            wrapped = wrap_value(value, f"  {label}", width)
            lines += wrapped
            room = width - len(lines[-1]) if len(wrapped) == 1 else 0
    return lines
