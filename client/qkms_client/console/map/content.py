"""What the map shows, in whichever layout: the sites in order, and the links between them. Pure."""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby

from qkms.access_patterns import PARTNERS
from qkms_client.console.drawing import BAD, BEST_FIRST, GOOD, OFF, WARN, describe_figures, link_colour, rank_link
from qkms_client.console.polling.view import Pair, View
from qkms_client.types import Link, LinkState, RootEpoch, Site


@dataclass(frozen=True)
class Edge:
    """The link between two sites.

    Attributes:
        style: The SVG attributes of its line.
        states: Lines with its state, figures and alarms.
        names: Lines with its KMEs and relays.
    """

    pair: Pair
    colour: str
    style: str
    states: Sequence[str]
    names: Sequence[str]

    @property
    def title(self) -> str:
        """All of its texts in one line."""
        return f"{' - '.join(self.pair)}: {'; '.join((*self.states, *self.names))}"

    def style_text(self, row: int) -> str:
        """Returns the CSS of one of its lines, in which `names` follow `states`."""
        if row >= len(self.states):
            return "opacity: .7"
        return f"fill: {self.colour}; font-weight: 600" if self.colour in (WARN, BAD) else ""


@dataclass(frozen=True)
class Content:
    """The parts of a map.

    Attributes:
        sites: The sites and partners, with linked ones side by side.
        edges: The links. Those in trouble come last, so that no other covers them.
        crossings: The sending and the receiving site of each hop of the root.
    """

    sites: Sequence[Site]
    edges: Sequence[Edge]
    root: RootEpoch | None
    crossings: set[tuple[str | None, str | None]]


def collect(view: View) -> Content:
    """Returns what there is to draw."""
    sites = _list_sites(view)
    site_of = {node: site.id for site in sites for node in site.node_ids}
    partners = _list_partners(view)
    sites += partners
    site_of |= {partner.id: partner.id for partner in partners}
    links = _group_links(view, site_of)
    named = [site for link in view.topology.links for site in link.sites] if view.topology else []
    sites.sort(key=lambda site: (*named, site.id).index(site.id))
    fastest = max((link.skr or 0.0 for link in view.links.values()), default=0.0) or 1.0
    edges = [
        Edge(
            pair,
            _colour(view, link),
            _style_link(view, link, fastest, crowd=len(links)),
            _describe_link(view, link),
            list(_name_link(view, pair)),
        )
        for pair, link in links.items()
    ]
    edges.sort(key=lambda edge: BEST_FIRST.index(edge.colour))
    root = view.reference.active_root if view.reference else None
    crossings = {(site_of.get(hop.sender), site_of.get(hop.receiver)) for hop in root.path} if root else set()
    return Content(_order(sites, list(links)), edges, root, crossings)


def _list_sites(view: View) -> list[Site]:
    """The sites of the topology, or else of the members. A node without one is drawn alone."""
    sites = list(view.topology.sites) if view.topology else []
    placed = {node for site in sites for node in site.node_ids}
    named = {member.id: member.site for member in view.reference.members} if view.reference else {}
    kmes = {node: kme for node, kme in view.kmes.items() if not node.startswith(PARTNERS)}
    rest = sorted(
        (named.get(node) or node, node) for node in {*named, *view.present, *(() if named else kmes)} - placed
    )
    for name, group in groupby(rest, key=lambda pair: pair[0]):
        nodes = tuple(node for _, node in group)
        known = next((site for site in sites if site.id == name), Site(name))
        found = {*known.kme_ids, *filter(None, map(kmes.get, nodes))}
        sites = [
            *(site for site in sites if site.id != name),
            Site(name, known.node_ids + nodes, (*sorted(found),)),
        ]
    return sites


def _list_partners(view: View) -> list[Site]:
    """Returns each partner that a node reports a link to, as a site without nodes."""
    kmes = view.kmes
    names = sorted({end for pair in view.links for end in pair if end.startswith(PARTNERS)})
    return [Site(name, (), (kmes[name],) if name in kmes else ()) for name in names]


def _group_links(view: View, site_of: Mapping[str, str]) -> dict[Pair, Link | None]:
    """Returns, for each pair of linked sites, the worst report of their nodes, or None if there is no report.

    A current report is preferred to an old one.
    """
    found: dict[Pair, Link | None] = {}
    for known in view.topology.links if view.topology else ():
        found[min(known.sites), max(known.sites)] = None
    for pair, link in sorted(view.links.items(), key=lambda item: (view.is_current(item[1]), rank_link(item[1]))):
        ends = {site_of[node] for node in pair if node in site_of}
        if len(ends) == 2:
            found[min(ends), max(ends)] = link
    return found


def _name_link(view: View, pair: Pair) -> Iterator[str]:
    """Yields the KMEs and relays of each link between two sites, and whether it is declared."""
    for link in view.topology.links if view.topology else ():
        if view.topology and {*link.sites} == {*pair}:
            source = "discovered" if view.topology.declared.links is None else "declared"
            yield f"{source}: {' - '.join(link.kme_ids)}"
            if link.relays:
                yield f"through {', '.join(link.relays)}"


def _order(sites: Sequence[Site], pairs: Sequence[Pair]) -> list[Site]:
    """Walks along the links from an end. Sites without links come last."""

    def rank(site: Site) -> tuple[bool, bool, int]:
        degree = sum(site.id in pair for pair in pairs)
        follows = bool(ordered) and (min(site.id, ordered[-1].id), max(site.id, ordered[-1].id)) in pairs
        return not follows, not degree, degree

    ordered: list[Site] = []
    while rest := [site for site in sites if site not in ordered]:
        ordered.append(min(rest, key=rank))
    return ordered


def _colour(view: View, link: Link | None) -> str:
    """Without a current report a link is grey, but one that was last seen in trouble stays red."""
    if link is None or not (view.is_current(link) or link_colour(link) == BAD):
        return OFF
    return link_colour(link)


def _style_link(view: View, link: Link | None, fastest: float, crowd: int) -> str:
    """The width of a good link shows its key rate."""
    width = 4.0
    colour = _colour(view, link)
    if link is not None and colour == GOOD:
        width = 1 + min(1.0, 15 / crowd) * (1 + 5 * math.sqrt((link.skr or 0.0) / fastest))
    is_up = link is not None and view.is_current(link) and link.state is LinkState.UP
    return f'stroke="{colour}" stroke-width="{width:.1f}"' + ("" if is_up else ' stroke-dasharray="7 7"')


def _describe_link(view: View, link: Link | None) -> list[str]:
    if link is None:
        return ["unknown: no node reports it"]
    figures = describe_figures(link) if view.is_current(link) else []
    return [
        ", ".join((view.name_state(link), *figures[:1])),
        *view.name_alarms(link),
        *filter(None, [", ".join(figures[1:])]),
    ]
