"""Checks the claims of a verified token, and derives its principal from a template. Pure.

A claim is named as it is, `repository`, or by a JSON Pointer (RFC 6901), `/kubernetes.io/namespace`. A template
is a SPIFFE id below `/service/` with such names in braces. Different claims never give the same principal: a
segment has at most one claim, values are percent-encoded, and only the last claim may add segments.
"""

import re
from collections.abc import Mapping
from urllib.parse import quote

from qkms_node.ledger.access.patterns import any_matches

MAX_PRINCIPAL = 256

Claims = Mapping[str, object]

_CLAIM = re.compile(r"\{([^{}]+)\}")
_SEGMENT = re.compile(r"[A-Za-z0-9._-]*(\0[A-Za-z0-9._-]*)?")
_NOT_SEGMENTS = frozenset({"", ".", ".."})


class ClaimRefused(Exception):
    """The message names the claim. It has neither its value nor what the issuer's settings expect."""


def format_prefix(trust_domain: str) -> str:
    """Returns the prefix of every login's principal, which keeps a login from naming a node or an operator."""
    return f"spiffe://{trust_domain}/service/"


def check_template(template: str, trust_domain: str) -> str:
    """Returns the problem of a template; empty if it has none."""
    prefix = format_prefix(trust_domain)
    if not template.startswith(prefix):
        return f"must begin with {prefix}, because a login names only services"
    if len(template) > MAX_PRINCIPAL:
        return f"has {len(template)} characters, the limit is {MAX_PRINCIPAL}"
    for segment in _CLAIM.sub("\0", template.removeprefix(prefix).replace("\0", " ")).split("/"):
        if segment.count("\0") > 1:
            return "has two claims in one segment, so different tokens could get the same name; separate them by /"
        if segment in _NOT_SEGMENTS or not _SEGMENT.fullmatch(segment):
            return "must consist of segments of letters, digits, ._- and a claim in braces, such as {sub}"
    return ""


def require_claims(required: Mapping[str, tuple[str, ...]], claims: Claims) -> None:
    """Raises ClaimRefused unless each required claim, or an item of it if it is a list, matches a pattern."""
    for name, patterns in required.items():
        value = _read(claims, name)
        texts = map(_to_text, value if isinstance(value, list) else [value])
        if not any(text is not None and any_matches(patterns, text) for text in texts):
            raise ClaimRefused(f"its claim {name} has none of the required values")


def render_principal(template: str, claims: Claims) -> str:
    """Fills in a valid template. Raises ClaimRefused."""
    last_start = max((match.start() for match in _CLAIM.finditer(template)), default=0)

    def fill(match: re.Match[str]) -> str:
        text = _to_text(_read(claims, match[1])) or ""
        value = quote(text, safe="@:/" if match.start() == last_start else "@:", errors="surrogatepass")
        if not _NOT_SEGMENTS.isdisjoint(value.split("/")):
            raise ClaimRefused(f"its claim {match[1]} is not a name, and cannot be part of a principal")
        return value

    principal = _CLAIM.sub(fill, template)
    if len(principal) > MAX_PRINCIPAL:
        raise ClaimRefused(f"its claims give a principal of more than {MAX_PRINCIPAL} characters")
    return principal


def _read(claims: Claims, name: str) -> object:
    is_pointer = name.startswith("/")
    value: object = claims
    for step in name[1:].split("/") if is_pointer else [name]:
        key = step.replace("~1", "/").replace("~0", "~") if is_pointer else step
        if not isinstance(value, Mapping) or key not in value:
            raise ClaimRefused(f"it lacks the claim {name}")
        value = value[key]
    return value


def _to_text(value: object) -> str | None:
    """A string, integer or boolean as JSON writes it; None for any other value."""
    if isinstance(value, int):
        return str(value).lower()
    return value if isinstance(value, str) else None
