"""Finds the sections of the manual that answer a question. Pure.

A question has words that its answer lacks, so a section needs only one of them, and the ranking decides.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import closing
from math import log
from typing import NamedTuple

from qkms_client.cli.manual.pages import split_sections

MAX_RESULTS = 20
_HEADING_WEIGHT = 5
_PAGE_WEIGHTS = {
    ("docs/releases/", "CHANGELOG"): 0.5,
    ("docs/reference/", "docs/internals/", "ARCHITECTURE", "CONTRIBUTING"): 0.6,
}
"""How much a page counts, by the start of its name. A guide counts 1."""
# Words such as "how" and "my" are rare in a manual, so the ranking would take them for the subject.
_STOP_WORD = re.compile(
    "a|an|the|i|me|my|we|our|you|your|it|its|this|that|there|am|is|are|was|were|be|do|does|did|has|have"
    "|can|could|should|will|would|how|what|when|where|which|why|to|of|in|on|at|for|from|with|and|or|if"
)


class _Entry(NamedTuple):
    citation: str
    heading: str
    text: str
    weight: float


def search(pages: Mapping[str, str], question: str) -> list[tuple[str, str]]:
    """Returns the citation and the best line of the sections that fit the question, the best first.

    Rare words count more than common ones, headings more than text, and guides more than other pages.
    """
    terms = _split_terms(question)
    if not terms:
        return []
    patterns = [_compile_prefix(term) for term in terms]
    entries = [entry for name, page in pages.items() for entry in _list_entries(name, page, patterns)]
    found = _rank_with_sqlite(entries, terms) or _rank_by_prefixes(entries, patterns)
    return [(entry.citation, _choose_line(entry.text, patterns)) for entry in found[:MAX_RESULTS]]


def _split_terms(question: str) -> list[str]:
    """Returns the words that matter, without punctuation. `seal.key` becomes the phrase `seal key`."""
    words = re.sub(r"['\u2019]s\b", "", question.lower()).split()
    terms = [term for word in words if (term := " ".join(re.findall(r"[^\W_]+", word)))]
    return [term for term in terms if not _STOP_WORD.fullmatch(term)] or terms


def _list_entries(name: str, page: str, patterns: Sequence[re.Pattern[str]]) -> list[_Entry]:
    weight = next((weight for starts, weight in _PAGE_WEIGHTS.items() if name.startswith(starts)), 1)
    entries = []
    for section in split_sections(page):
        text = re.sub(r"\[([^][]*)]\([^)]*\)", r"\1", section.text)
        heading = f"{name.rpartition('/')[2]} {section.title}"
        # BM25 ignores a word that most sections have, such as "key", although a heading with it fits better.
        share = sum(bool(pattern.search(heading)) for pattern in patterns) / len(patterns)
        entries.append(_Entry(f"{name}#{section.anchor}", heading, text, weight * (1 + share)))
    return entries


def _rank_with_sqlite(entries: Sequence[_Entry], terms: Sequence[str]) -> list[_Entry]:
    """Ranks by BM25 over the words' stems. Finds nothing if this Python lacks SQLite or its extension FTS5."""
    try:
        import sqlite3
    except ImportError:
        return []
    with closing(sqlite3.connect(":memory:")) as index:
        columns = "citation UNINDEXED, heading, text, weight UNINDEXED"
        try:
            index.execute(f"CREATE VIRTUAL TABLE sections USING fts5({columns}, tokenize=porter)")
        except sqlite3.OperationalError:
            return []
        index.executemany("INSERT INTO sections VALUES (?, ?, ?, ?)", entries)
        query = " OR ".join(f'"{term}"' for term in terms)
        best_first = "SELECT * FROM sections(?) ORDER BY bm25(sections, 0, ?) * weight"
        return [_Entry(*row) for row in index.execute(best_first, (query, _HEADING_WEIGHT))]


def _rank_by_prefixes(entries: Sequence[_Entry], patterns: Sequence[re.Pattern[str]]) -> list[_Entry]:
    """Ranks more roughly, but needs no SQLite, and also finds an incomplete word such as `kuber`."""
    scores: dict[_Entry, float] = {}
    for pattern in patterns:
        matching = [entry for entry in entries if pattern.search(entry.text)]
        for entry in matching:
            count = len(pattern.findall(entry.text)) + _HEADING_WEIGHT * len(pattern.findall(entry.heading))
            rarity = log(1 + len(entries) / len(matching))
            scores[entry] = scores.get(entry, 0) + entry.weight * rarity * count / (count + 2)
    return sorted(scores, key=lambda entry: -scores[entry])


def _compile_prefix(term: str) -> re.Pattern[str]:
    """Matches the words that begin like the term without its ending, so that `rotating` finds `rotation`."""
    stem = re.sub(r"(?<=\w{3})(ing|ed|es|e|s)$", "", term)
    return re.compile("(?<![a-z])" + stem.replace(" ", r"[\W_]+"), re.IGNORECASE)


def _choose_line(text: str, patterns: Sequence[re.Pattern[str]]) -> str:
    return max(text.splitlines(), key=lambda line: sum(bool(each.search(line)) for each in patterns)).strip("# ")
