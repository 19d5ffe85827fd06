"""Builds Markdown that a forge and MkDocs render alike. A page is a sequence of blocks."""

import inspect
import re
import textwrap
from collections.abc import Iterable, Sequence

NOTICE = "*Generated from the code by `make reference`. To change this page, change the code.*"
_CODE_SPAN = re.compile(r"(`[^`]+`)")
_LITERAL = re.compile(r"`[^`]+`|((?<![\w-])--[a-z][\w-]*|\$[A-Z_]+\b|~/[\w./-]*\w)")
"""Options, variables and paths in a home directory, outside code spans."""


def join_page(blocks: Iterable[str]) -> str:
    """Joins the blocks of a page; the first is its title."""
    title, *rest = filter(None, blocks)
    return "\n\n".join([title, NOTICE, *rest]) + "\n"


def code(value: object) -> str:
    """Formats a value as inline code."""
    return f"`{value}`"


def codes(values: Iterable[object]) -> str:
    """Formats values as inline code, separated by commas."""
    return ", ".join(map(code, values))


def fence(text: str, language: str = "text") -> str:
    """Formats a code block."""
    return f"```{language}\n{text}\n```"


def link(heading: str, page: str = "") -> str:
    """Links to a heading that is a name from the code."""
    anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
    return f"[{code(heading)}]({page}#{anchor})"


def inline(text: str | None) -> str:
    """Converts plain text with `code spans` to one line of Markdown."""
    line = _LITERAL.sub(lambda match: code(match[1]) if match[1] else match[0], " ".join((text or "").split()))
    parts = _CODE_SPAN.split(line)
    parts[::2] = [re.sub(r"(\\|\*|\b_)", r"\\\1", part).replace("<", "&lt;") for part in parts[::2]]
    return "".join(parts)


def prose(text: str | None) -> str:
    """Converts a docstring, comment or help text. Indented paragraphs, and those after click's \\b, are code."""
    blocks: list[str] = []
    for paragraph in filter(None, re.split(r"\n\s*\n", inspect.cleandoc(text or ""))):
        if paragraph.startswith(("\b", " ")):
            block = fence(textwrap.dedent(paragraph.removeprefix("\b\n")))
            if blocks and blocks[-1].endswith("```"):
                block = blocks.pop().removesuffix("```") + block.removeprefix("```text")
            blocks.append(block)
        else:
            blocks.append(inline(paragraph))
    return "\n\n".join(blocks)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Formats a table without its empty columns; nothing if there are no rows."""
    body = list(rows)
    used = [number for number in range(len(header)) if any(row[number] for row in body)]
    if not used:
        return ""
    lines = [header, ["---"] * len(header), *body]
    return "\n".join("| " + " | ".join(line[n].replace("|", r"\|") for n in used) + " |" for line in lines)
