"""Finds the principal that a short name, such as `pay-api`, stands for. Pure.

A short name is valid by itself, as the common name of a certificate. But most principals are SPIFFE ids, and an
explanation for the wrong principal would call an allowed service refused.
"""

from collections.abc import Collection
from dataclasses import dataclass

from qkms_node.errors import InvalidField
from qkms_node.ledger.access.patterns import matches

MAX_NAMESAKES = 8


@dataclass(frozen=True)
class Meant:
    """The principal that a name stands for. If that is a common name, `namesakes` are others that end with it."""

    principal: str = ""
    namesakes: tuple[str, ...] = ()


def is_short(name: str) -> bool:
    """Whether a name is neither a SPIFFE id nor that of another CA's client."""
    return bool(name) and ":" not in name


def resolve(name: str, known: Collection[str], trust_domain: str) -> Meant:
    """Returns the principal that a short name stands for. Raises InvalidField if it may stand for several.

    Args:
        known: The principals of certificates and tokens, and the principals and patterns of access rules.

    The first of these that exists is taken: the name itself, a principal that ends with it, a service of that name
    that a pattern matches, or else the cluster's service of that name.
    """
    patterns = [each for each in known if "*" in each]
    found = sorted(each for each in known if "*" not in each and each.endswith(f"/{name}"))
    if name in known or any(matches(each, name) for each in patterns if not each.startswith("*")):
        return Meant(name, tuple(found[:MAX_NAMESAKES]))
    if not found:
        guesses = ((each, f"{each.rpartition('/')[0]}/{name}") for each in patterns if "/service/" in each)
        found = sorted(
            {guess for each, guess in guesses if "/" not in name and "*" not in guess and matches(each, guess)}
        )
    if len(found) > 1:
        listed = ", ".join(found[:MAX_NAMESAKES])
        raise InvalidField("principal", f"is {name!r}, which may stand for {listed}; give the whole name")
    if found:
        return Meant(found[0])
    has_kind = name.startswith(("service/", "operator/", "auditor/", "node/"))
    return Meant(f"spiffe://{trust_domain}/{'' if has_kind else 'service/'}{name}")
