"""Renders the sections of a docstring in Google style: tables for arguments and errors, and code for examples."""

import inspect
import re
import textwrap

from scripts.reference.markdown import code, fence, inline, prose, table

_TABLES = {
    "Args:": ("Argument", "Description"),
    "Common arguments:": ("Common argument", "Description"),
    "Raises:": ("Raises", "When"),
}


def render_docstring(text: str | None) -> str:
    """Converts a docstring to Markdown. A section is a heading with indented lines below it."""
    headings = "|".join([*_TABLES, "Returns:", "Yields:", "Example:"])
    first, *rest = re.split(rf"^({headings})\n((?: .*\n?)+)", inspect.cleandoc(text or ""), flags=re.MULTILINE)
    blocks = [prose(first)]
    for heading, body, after in zip(rest[::3], rest[1::3], rest[2::3], strict=True):
        blocks += [_render_section(heading, textwrap.dedent(body).strip()), prose(after)]
    return "\n\n".join(filter(None, blocks))


def _render_section(heading: str, body: str) -> str:
    if heading in _TABLES:
        entries = (entry.split(":", 1) for entry in re.split(r"\n(?=\S)", body))
        return table(_TABLES[heading], [(code(name), inline(description)) for name, description in entries])
    if heading == "Example:":
        return fence(body, "pycon")
    return f"**{heading}** {inline(body)}"
