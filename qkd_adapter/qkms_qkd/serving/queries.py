"""Query parameters of the SAE APIs. Functions raise RefusedError for invalid ones."""

from collections.abc import Mapping

from qkms_qkd.serving.messages import Request
from qkms_qkd.serving.supply import RefusedError

_MAX_QUOTED_CHARACTERS = 64


def read_query(request: Request, *names: str, hint: str = "") -> dict[str, str]:
    """Returns the query. Raises RefusedError unless it has only these parameters, each at most once."""
    query: dict[str, str] = {}
    for name, value in request.query:
        if name not in names:
            raise RefusedError(f"query parameter {name[:_MAX_QUOTED_CHARACTERS]} is not defined here{hint}")
        if name in query:
            raise RefusedError(f"query parameter {name} is given twice")
        query[name] = value
    return query


def integer(query: Mapping[str, str], name: str) -> int | None:
    """A parameter of up to 9 decimal digits; None when absent. Raises RefusedError."""
    text = query.get(name)
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) <= 9):
        raise RefusedError(f"{name} shall be an integer")
    return int(text)
