"""Parses durations such as 90s, 1h30m, 7d or P30D, and writes them in words. Pure."""

import re
from datetime import timedelta

from qkms.plurals import count_of

__all__ = ["EXAMPLES", "UNIT_NAMES", "UNIT_SECONDS", "describe_duration", "is_bare_number", "parse_duration"]

EXAMPLES = "90s, 1h30m, 7d, 1y or P30D"
UNIT_SECONDS = {"y": 365 * 86_400, "w": 7 * 86_400, "d": 86_400, "h": 3_600, "m": 60, "s": 1, "ms": 0.001}
UNIT_NAMES = {"y": "year", "d": "day", "h": "hour", "m": "minute", "s": "second"}
"""The units of a duration in words."""

_MAX_SECONDS = timedelta.max.days * 86_400
_NUMBER = r"(?:\d+(?:\.\d*)?|\.\d+)"
_WITH_UNITS = re.compile("".join(f"(?:(?P<{unit}>{_NUMBER}){unit} ?)?" for unit in UNIT_SECONDS))
_ISO_8601 = re.compile(
    rf"P(?:(?P<y>{_NUMBER})Y)?(?:(?P<w>{_NUMBER})W)?(?:(?P<d>{_NUMBER})D)?"
    rf"(?:T(?=[\d.])(?:(?P<h>{_NUMBER})H)?(?:(?P<m>{_NUMBER})M)?(?:(?P<s>{_NUMBER})S)?)?"
)
_MONTHS = re.compile(r"[^T]*\d ?(?:M|mo)")


def parse_duration(text: str, unit: str = "s") -> float:
    """Returns the duration as a number of `unit`, which is also the unit of a bare number. A year has 365 days.

    Raises ValueError, with a message that continues a sentence about the text.
    """
    text = text.strip()
    amount = float(text) if is_bare_number(text) else _sum_seconds(text) / UNIT_SECONDS[unit]
    if not amount >= 0:  # also NaN
        raise ValueError(f"must be 0 or more, such as {EXAMPLES}")
    if amount * UNIT_SECONDS[unit] > _MAX_SECONDS:
        raise ValueError("is too long")
    return amount


def is_bare_number(text: str) -> bool:
    """Returns True for a number without a unit."""
    try:
        float(text)
    except ValueError:
        return False
    return True


def describe_duration(seconds: float) -> str:
    """Writes a duration in words, such as "1 hour 30 minutes"."""
    parts = []
    for unit, name in UNIT_NAMES.items():
        count, seconds = (round(seconds, 6), 0.0) if unit == "s" else divmod(seconds, UNIT_SECONDS[unit])
        if count:
            parts.append(count_of(count, name, spec="g"))
    return " ".join(parts) or "0 seconds"


def _sum_seconds(text: str) -> float:
    found = _WITH_UNITS.fullmatch(text) or _ISO_8601.fullmatch(text)
    if found is None or not any(found.groups()):
        hint = "; months differ in length, so give days" if _MONTHS.match(text) else ""
        raise ValueError(f"must be a duration such as {EXAMPLES}{hint}")
    return sum(float(number) * UNIT_SECONDS[unit] for unit, number in found.groupdict().items() if number)
