"""Recognizes a `NAME=VALUE` of a context or a label that its author has probably not meant as it is written."""

import re

_ANOTHER_PAIR = re.compile(r"[,;&\s][\w./:-]+=")


def describe_doubt(source: str, name: str, value: str, for_several: str) -> str:
    """Says what `source` would really set; empty for a plain pair. `for_several`: how to give several pairs."""
    if _ANOTHER_PAIR.search(value):
        return f"{source} sets only {name!r}, to {value!r}; for several pairs, {for_several}"
    if name != name.strip() or value != value.strip():
        return f"{source} sets {name!r} to {value!r}, including the white space"
    return ""
