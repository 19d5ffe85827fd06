"""Checks single values of a setup file, and converts them. Each function raises ValueError with the problem."""

import re
from collections.abc import Callable, Mapping
from datetime import timedelta
from difflib import get_close_matches
from typing import Any

from qkms import record_limits as limits
from qkms.durations import EXAMPLES, describe_duration, is_bare_number, parse_duration

_FIELD = re.compile(r"\w+:")

type Parse = Callable[[Any], Any]


def read_table(given: Any, parsers: Mapping[str, Parse], required: tuple[str, ...] = ()) -> dict[str, Any]:
    """Converts the fields of a table. An error begins with the name of its field."""
    if not isinstance(given, dict):
        raise ValueError("must be a table")
    for name in (name for name in given if name not in parsers):
        advice = f"the fields are {', '.join(sorted(parsers))}"
        if close := get_close_matches(name[:80], parsers, n=1):
            advice = f"did you mean {close[0]}?"
        if isinstance(given[name], dict):
            advice = f'put a name with a dot in quotes, as in [keys."shop.cards"]; otherwise {advice}'
        raise ValueError(f"unknown field {name[:80]}; {advice}")
    for name in (name for name in required if name not in given):
        raise ValueError(f"{name}: is missing")
    return {name: within(name, parsers[name], value) for name, value in given.items()}


def within(where: str, parse: Parse, value: Any) -> Any:
    """Converts a value, and puts `where` before the problem."""
    try:
        return parse(value)
    except ValueError as error:
        # This gives paths such as `rules[0].keys`, as in the errors of a node.
        joint = (
            ""
            if str(error).startswith("[")
            else "."
            if where.startswith("[") and _FIELD.match(str(error))
            else ": "
        )
        raise ValueError(f"{where}{joint}{error}") from None


def flag(value: Any) -> bool:
    """Accepts true or false."""
    if not isinstance(value, bool):
        raise ValueError("must be true or false")
    return value


def text(most: int, least: int = 1) -> Parse:
    """Accepts a string of such a length."""

    def parse(value: Any) -> str:
        if not isinstance(value, str) or not least <= len(value) <= most:
            raise ValueError(f"must be a string of {least} to {most} characters")
        return value

    return parse


def number(least: float, most: float) -> Parse:
    """Accepts a number in this range, and a fraction only if `most` is one."""

    def parse(value: Any) -> Any:
        if type(value) not in (int, type(most)) or not least <= value <= most:
            raise ValueError(f"must be a number from {least} to {most}")
        return value

    return parse


def choice(options: Mapping[str, Any]) -> Parse:
    """Accepts one of these names, in any case, and returns its value."""
    folded = {name.lower(): value for name, value in options.items()}

    def parse(value: Any) -> Any:
        if not isinstance(value, str) or value.lower() not in folded:
            raise ValueError(f"{str(value)[:80]!r} must be one of {', '.join(options)}")
        return folded[value.lower()]

    return parse


def duration(least_ms: int, most_ms: int, *, may_be_zero: bool = True) -> Parse:
    """Accepts a duration with its unit. Without one, 90 would mean seconds where days were meant."""

    def parse(value: Any) -> timedelta:
        is_zero = str(value) == "0"
        if not is_zero and (not isinstance(value, str) or is_bare_number(value)):
            raise ValueError(f"must be a string with a unit, such as {EXAMPLES}")
        ms = round(parse_duration(str(value), "ms"))
        if not (least_ms <= ms <= most_ms or (may_be_zero and not ms)):
            least, most = (describe_duration(each / 1000) for each in (least_ms, most_ms))
            raise ValueError(f"must be from {least} to {most}")
        return timedelta(milliseconds=ms)

    return parse


def listed(parse_item: Parse, least: int = 0, *, is_sorted: bool = True) -> Parse:
    """Accepts a list of strings, and drops repetitions."""

    def parse(value: Any) -> tuple[Any, ...]:
        if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
            raise ValueError("must be a list of strings")
        if not least <= len(value) <= limits.MAX_PATTERNS:
            size = f"has {len(value)} entries" if value else "is empty"
            raise ValueError(f"{size}; give {least} to {limits.MAX_PATTERNS}")
        items = dict.fromkeys(map(parse_item, value))
        return tuple(sorted(items) if is_sorted else items)

    return parse


def pairs(longest_name: int, parse_value: Parse, least: int, most: int) -> Parse:
    """Accepts a table with names of the user's choice."""

    def parse(value: Any) -> dict[str, Any]:
        if not isinstance(value, dict) or not least <= len(value) <= most:
            raise ValueError(f"must be a table with {least} to {most} entries")
        return {
            within("a name", text(longest_name), name): within(name, parse_value, each)
            for name, each in sorted(value.items())
        }

    return parse
