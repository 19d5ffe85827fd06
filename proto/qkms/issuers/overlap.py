"""Decides whether the templates of two issuers can give the same principal. Pure.

A template becomes a sequence of parts, each with alternative patterns: a text is its only alternative, and a claim
has the patterns that its issuer requires. Both sequences then read the same characters, like two automata.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import quote

Claims = Mapping[str, Sequence[str]]
_Parts = list[Sequence[str]]
_State = tuple[int, str]
"""The number of parts begun, and the rest of the current pattern."""

_CLAIM = re.compile(r"\{([^{}]+)\}")
_ANY, _IN_SEGMENT = "\0", "\1"
"""Wildcards for any text, and for one without a slash. Templates and patterns have no such characters."""


def may_overlap(
    first: str, second: str, first_claims: Claims | None = None, second_claims: Claims | None = None
) -> bool:
    """Whether some tokens with the required claims get the same principal from both templates."""
    if not all(a == b for a, b in zip(first.partition("{")[0], second.partition("{")[0], strict=False)):
        return False
    left = _split(first, first_claims or {})
    right = _split(second, second_claims or {})
    start = (0, ""), (0, "")
    seen = {start}
    waiting = [start]
    while waiting:
        one, other = waiting.pop()
        following = {(each, other) for each in _skip(left, one)} | {(one, each) for each in _skip(right, other)}
        if _share_character(one[1][:1], other[1][:1]):
            following.add((_read(one), _read(other)))
        waiting += following - seen
        seen |= following
    return ((len(left), ""), (len(right), "")) in seen


def _split(template: str, claims: Claims) -> _Parts:
    """Splits a template into its parts, each with the patterns that it can match.

    The patterns are percent-encoded as nodes encode values, so only those of the last claim keep their slashes.
    """
    pieces = _CLAIM.split(template)
    parts: _Parts = [[piece] for piece in pieces]
    for number in range(1, len(pieces), 2):
        safe, wildcard = ("@:*/", _ANY) if number == len(pieces) - 2 else ("@:*", _IN_SEGMENT)
        parts[number] = [quote(each, safe).replace("*", wildcard) for each in claims.get(pieces[number], ["*"])]
    return parts


def _skip(parts: _Parts, state: _State) -> Iterator[_State]:
    """The states that follow without reading a character."""
    begun, rest = state
    if rest.startswith((_ANY, _IN_SEGMENT)):
        yield begun, rest[1:]
    elif not rest and begun < len(parts):
        yield from ((begun + 1, pattern) for pattern in parts[begun])


def _read(state: _State) -> _State:
    begun, rest = state
    return state if rest.startswith((_ANY, _IN_SEGMENT)) else (begun, rest[1:])


def _share_character(one: str, other: str) -> bool:
    pair = {one, other}
    return "" not in pair and (one == other or _ANY in pair or (_IN_SEGMENT in pair and "/" not in pair))
