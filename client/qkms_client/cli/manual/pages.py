"""Splits the manual's Markdown into sections, and finds the page or section that a citation means. Pure."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from itertools import takewhile
from pathlib import PurePosixPath

# Code blocks are matched too, so that their comments do not count as headings.
_HEADING = re.compile(r"^ *```(?s:.*?)^ *```|^(#{1,6}) (.+)", re.MULTILINE)


@dataclass(frozen=True)
class Section:
    """A heading and the text up to the next one. Its anchor is the same as on the site."""

    level: int
    title: str
    anchor: str
    text: str


def split_sections(page: str) -> list[Section]:
    """Returns the sections of a page, in order."""
    headings = [match for match in _HEADING.finditer(page) if match[1]]
    ends = [*(match.start() for match in headings[1:]), len(page)]
    seen: Counter[str] = Counter()
    sections = []
    for match, end in zip(headings, ends, strict=False):
        slug = re.sub(r"[^\w -]", "", match[2].lower()).replace(" ", "-")
        anchor = f"{slug}_{seen[slug]}" if seen[slug] else slug
        seen[slug] += 1
        sections.append(Section(len(match[1]), match[2], anchor, page[match.start() : end]))
    return sections


def find_section(page: str, anchor: str) -> str | None:
    """Returns the section with this anchor, and its subsections."""
    sections = iter(split_sections(page))
    first = next((each for each in sections if each.anchor == anchor or f'<a id="{anchor}">' in each.text), None)
    if first is None:
        return None
    return first.text + "".join(each.text for each in takewhile(lambda each: each.level > first.level, sections))


def match_names(cited: str, names: Sequence[str]) -> list[str]:
    """Returns the names that a citation can mean. Links between pages give only the end of a name."""
    end = re.sub(r"^(\.\.?/)+", "", cited).rstrip("/")
    return [end] if end in names else [name for name in names if f"/{name}".endswith((f"/{end}", f"/{end}.md"))]


def list_nearest(cited: str, names: Sequence[str]) -> list[str]:
    """Returns the names whose last part is most like that of `cited`."""
    stems = {name: PurePosixPath(name).stem.lower() for name in names}
    nearest = get_close_matches(PurePosixPath(cited).stem.lower(), set(stems.values()), cutoff=0.3)
    return [name for stem in nearest for name in names if stems[name] == stem]
