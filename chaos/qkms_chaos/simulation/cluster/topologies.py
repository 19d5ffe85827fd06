"""Draws the sites and links of a cluster. All sites with nodes that hold roots are connected. Pure.

A cluster may have a witness. Its sites and links are declared or discovered. A site has one KME, or one per link.
"""

import random
from itertools import combinations, pairwise

from qkms_chaos.simulation.cluster.sites import Declared, Link, Sites, name_machines

MAX_NODES = 7
MAX_PER_SITE = 3
_SHAPES = {"one site": 1, "one link": 6, "chain": 3, "ring": 2, "star": 0.7, "mesh": 0.5, "graph": 1}
_SIZES = {"one site": (1,), "one link": (2,), "chain": (3, 3, 4), "ring": (3, 4, 4), "star": (4,), "mesh": (3,)}


def draw_sites(rng: random.Random, *, may_discover: bool) -> Sites:
    """Draws a topology with one spare. `may_discover`: whether nodes can tell that they share a KME."""
    [shape] = rng.choices(list(_SHAPES), list(_SHAPES.values()))
    names = list("abcde"[: rng.choice(_SIZES.get(shape, (4, 5)))])
    links = _draw_links(rng, shape, names)
    places = [(site, False) for site in names]
    if rng.random() < (0.5 if shape == "one link" else 0.15):
        places.append(("w" if rng.random() < 0.85 else rng.choice(names), True))
    for _ in range(rng.choice((1, 2) if shape == "one site" else (0, 0, 1, 1, 1, 2, 3))):
        extra = rng.choice(names), False
        if len(places) < MAX_NODES and places.count(extra) < MAX_PER_SITE:
            places.append(extra)
    rng.shuffle(places)  # the order of the nodes' names must not matter
    places.append(rng.choice(((rng.choice(names), False), (rng.choice(names), False), ("n", False), ("x", True))))
    if places[-1][0] == "n":
        links.append((rng.choice(names), "n"))
    machines = name_machines(len(places))
    levels: tuple[Declared, ...] = ("all", "all", "sites", *(("none", "none") if may_discover else ()))
    declared = rng.choice(levels)
    # Without relaying, a KME answers no request about a node of its own, so a lone site would never be discovered.
    relaying = may_discover and ((shape == "one site" and declared == "none") or rng.random() < 0.15)
    return Sites(
        {name: site for name, (site, _) in zip(machines, places, strict=True)},
        tuple(links),
        witnesses=tuple(name for name, (_, is_witness) in zip(machines, places, strict=True) if is_witness),
        spares=machines[-1:],
        declared=declared,
        preferred=rng.choice(names) if declared != "none" and rng.random() < 0.2 else "",
        kme_per_link=not relaying and len(names) > 2 and rng.random() < 0.4,
        relaying=relaying,
    )


def _draw_links(rng: random.Random, shape: str, names: list[str]) -> list[Link]:
    if shape == "mesh":
        return list(combinations(names, 2))
    if shape == "star":
        return [(names[0], site) for site in names[1:]]
    if shape == "graph":
        tree = [(rng.choice(names[:at]), names[at]) for at in range(1, len(names))]
        return [pair for pair in combinations(names, 2) if pair in tree or rng.random() < 0.2]
    return [*pairwise(names), *([(names[-1], names[0])] if shape == "ring" else [])]
