"""The optional sections of a KME's file that govern relaying ([network]) and rate limits ([[quotas]]). Pure."""

from collections.abc import Collection, Iterator, Sequence

import msgspec

MAX_ROUTES = 8
MAX_RELAYS = 16
MAX_ADDITIONAL = 64

Pair = frozenset[str]
"""Two SAEs, in either role."""


class NetworkSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[network]: the links between other KMEs, and the rules for trusted relaying."""

    links: list[tuple[str, str]] = []
    """The links between other KMEs, as pairs of KME IDs. This KME's own links need not be listed."""
    disjoint_routes: int = 1
    """Number of routes without a common relay that each relayed key takes, from 1 to 8. The key is the XOR of one
    share per route, so as many relays must collude to learn it."""
    max_relays: int = 4
    """Maximum number of trusted relays on one route, from 1 to 16."""
    max_additional: int = 8
    """Maximum number of slave SAEs besides the first (`additional_slave_SAE_IDs`), from 0 to 64."""


def network_problems(network: NetworkSection, own_id: str, peers: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yields each problem in the section: field, description."""
    for i, (one, other) in enumerate(network.links):
        if one == other:
            yield f"network.links[{i}]", f"joins {one!r} to itself"
        if own_id in (one, other) and not {one, other} & set(peers):
            yield f"network.links[{i}]", f"is a link of {own_id!r} that has no [[links]] entry"
    for name, minimum, maximum in (
        ("disjoint_routes", 1, MAX_ROUTES),
        ("max_relays", 1, MAX_RELAYS),
        ("max_additional", 0, MAX_ADDITIONAL),
    ):
        value = getattr(network, name)
        if not minimum <= value <= maximum:
            yield f"network.{name}", f"must be from {minimum} to {maximum}, not {value}"


class QuotaSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """[[quotas]]: a rate limit for one pair of SAEs."""

    saes: tuple[str, str]
    """IDs of the two SAEs, in either role."""
    keys_per_minute: int
    """Maximum number of stored keys (`keys.size_bits` each) that the pair gets from any one link per minute."""


def quota_problems(quotas: Sequence[QuotaSection]) -> Iterator[tuple[str, str]]:
    """Yields each problem in the sections: field, description."""
    seen: set[Pair] = set()
    for i, quota in enumerate(quotas):
        pair = frozenset(quota.saes)
        if len(pair) < 2:
            yield f"quotas[{i}].saes", f"names {quota.saes[0]!r} twice"
        if pair in seen:
            yield f"quotas[{i}].saes", "repeats a pair that already has a quota"
        seen.add(pair)
        if quota.keys_per_minute < 0:
            yield f"quotas[{i}].keys_per_minute", f"must be 0 or more, not {quota.keys_per_minute}"
