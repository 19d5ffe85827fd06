"""Compares the output that a page shows with the output of a run.

The words must be the same. What changes between runs may differ: numbers, hexadecimal ids, absolute folders, lists
of nodes or epochs, and which node leads. A page may leave out lines and a table's columns, and `…` stands for
any text.
"""

import re
from collections.abc import Iterator

# What a page shows, and what a run may have in its place. The first entry that matches applies.
# An empty replacement stands for the same noun, in the singular or the plural.
_VARIABLE = {
    r" ?… ?": r".*",
    r"(?<!\S)/(?:[\w.-]+/)+": r"(?:\S*/)?",
    r"\bnode-\d(?:, node-\d)*": r"node-\d(?:, node-\d)*",
    r"\bepochs? \d+": r"epochs? \d+(?:, \d+)*",
    r"(?<=\d )(?:later )?(?:key|file|frame|record|call)s?\b": "",
    r"\b(?:leader|follower)\b": r"(?:leader|follower)",
    r"\b[0-9a-fA-F]{8,}\b": r"[0-9a-fA-F]+",
    r"(?<![\d.])0\.\d+\.\d+": r"0\.\d+\.\d+(?:-dev)?",
    r"\d+(?! node failure)": r"\d+",
    r" +": r" +",
}
_TOKEN = re.compile("|".join(f"({shown})" for shown in _VARIABLE) + "|.")
_HEADER = re.compile(r"[A-Z]+  [A-Z/ -]+")


def find_missing(shown: str, output: str) -> list[str]:
    """Returns the lines of `shown` that `output` does not have."""
    printed = list(_parse(output))
    return [line for line, cells in _parse(shown) if not any(_is_like(cells, other) for _, other in printed)]


def _parse(text: str) -> Iterator[tuple[str, dict[str, str]]]:
    """Yields each line with its cells by column. A line outside a table is one cell, whose column has no name."""
    columns: list[str] = []
    for line in map(str.strip, text.splitlines()):
        cells = re.split(r"  +", line)
        if _HEADER.fullmatch(line):
            columns = cells
        elif len(cells) == len(columns):
            yield line, dict(zip(columns, cells, strict=True))
        else:
            columns = []
            if line:
                yield line, {"": line}


def _is_like(shown: dict[str, str], printed: dict[str, str]) -> bool:
    return all(
        column in printed and re.fullmatch(_TOKEN.sub(_generalize, cell), printed[column])
        for column, cell in shown.items()
    )


def _generalize(token: re.Match[str]) -> str:
    if not token.lastindex:
        return re.escape(token[0])
    return list(_VARIABLE.values())[token.lastindex - 1] or f"{token[0].removesuffix('s')}s?"
