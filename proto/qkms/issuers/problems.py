"""Describes the ways in which an issuer admits or names more than was probably meant. Pure."""

import re
from collections.abc import Iterable, Iterator

from qkms.issuers import platforms
from qkms.issuers.overlap import may_overlap
from qkms.issuers.terms import Terms
from qkms.sentences import Text

MAX_NAMED = 8

_WITHOUT_PREFIX = re.compile(r"spiffe://[^/]+/service/\{")


def list_problems(issuer: Terms, *, is_new: bool = False) -> Iterator[str]:
    """Yields the problems of an issuer's own settings. An issuer that `is_new` has not been created yet."""
    yield from platforms.list_problems(issuer, is_new=is_new)
    if _WITHOUT_PREFIX.match(issuer.principal):
        own = issuer.principal.replace("/service/", f"/service/{issuer.issuer_id}/", 1)
        yield Text(
            f"{issuer.name} can name services with certificates", f"give it a prefix of its own, as in {own}"
        )


def list_overlaps(issuer: Terms, others: Iterable[Terms]) -> Iterator[str]:
    """Yields a problem if other issuers can name the same principals."""
    ids = [
        each.issuer_id
        for each in others
        if may_overlap(each.principal, issuer.principal, each.claims, issuer.claims)
    ]
    if ids:
        yield Text(
            f"{issuer.name} can name the same principals as {join_names(ids)}, so a token that one of them "
            "accepts gets the roles meant for the other",
            "give each issuer a prefix of its own",
        )


def join_names(names: list[str]) -> str:
    """Joins the first MAX_NAMED names, followed by an ellipsis if there are more."""
    return ", ".join(names[:MAX_NAMED]) + ", ..." * (len(names) > MAX_NAMED)
