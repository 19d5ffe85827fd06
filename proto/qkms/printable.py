"""Decides which text is printable, with the same result on every node, and escapes control characters. Pure."""

import json
import re
from unicodedata import ucd_3_2_0

__all__ = ["escape_controls", "is_printable"]

# C0, DEL and C1; line separators; bidirectional controls; spaces without width. Joiners belong to ordinary text.
_CONTROLS = re.compile(r"[\x00-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060\u2066-\u2069\ufeff]")


def escape_controls(text: str) -> str:
    """Makes control characters visible with the escapes of JSON, so that a line of JSON keeps its value."""
    return _CONTROLS.sub(lambda found: json.dumps(found[0])[1:-1], text)


def is_printable(text: str) -> bool:
    """Like str.isprintable, but always with Unicode 3.2: newer Python releases know more characters."""
    return all(character == " " or ucd_3_2_0.category(character)[0] not in "CZ" for character in text)
