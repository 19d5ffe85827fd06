"""[network]: the sites around a KME, and the rules for relaying keys. Pure."""

from collections.abc import Collection, Iterator

import msgspec

MAX_ROUTES = 8
MAX_RELAYS = 16
MAX_ADDITIONAL = 64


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
    for name, least, most in (
        ("disjoint_routes", 1, MAX_ROUTES),
        ("max_relays", 1, MAX_RELAYS),
        ("max_additional", 0, MAX_ADDITIONAL),
    ):
        value = getattr(network, name)
        if not least <= value <= most:
            yield f"network.{name}", f"must be from {least} to {most}, not {value}"
