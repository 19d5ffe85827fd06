"""Draws sites with their nodes and KMEs, partners, links, and the path of the root as SVG.

The module is pure, and escapes every text.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from html import escape
from itertools import groupby

from qkms.access_patterns import PARTNERS
from qkms_client.console.drawing import BAD, BEST_FIRST, GOOD, OFF, WARN, link_colour, link_text, rank_link
from qkms_client.console.view import Pair, View
from qkms_client.errors import Category, QkmsError
from qkms_client.types import Link, LinkState, NodeStatus, Role, RootEpoch, Site
from qkms_client.verdict.members import has_quorum

WIDTH, BOX, ROW, GAP, RADIUS = 1100, 270, 46, 120, 11
"""Least width of the map, width of a site, height of a node, least distance between sites, radius of a node."""
LETTER = 7
"""Approximate width of a letter."""
MAX_LABELS = 10
NODE = "var(--qk-node)"
PAPER = "var(--qk-paper)"
ROOT = "var(--qk-root)"
COLOURS = {"good link": GOOD, "warning": WARN, "down or alarm": BAD, "unknown": OFF, "path of the root": ROOT}
LEGEND = "A ring marks the leader, a hollow node a witness. A dashed link is down, or nobody reports it."
_ARROWHEAD = (
    '<defs><marker id="qk-arrow" viewBox="0 0 10 10" refX="9" refY="5" markerWidth="6" markerHeight="6" '
    f'orient="auto"><path d="M0 0L10 5L0 10z" fill="{ROOT}"/></marker></defs>'
)


@dataclass(frozen=True)
class _Box:
    """A site with its centre."""

    site: Site
    x: float
    y: float

    @property
    def height(self) -> int:
        return _measure(self.site)


def draw_map(view: View) -> str:
    """The sites around an ellipse, with linked ones side by side."""
    sites = _list_sites(view)
    site_of = {node: site.id for site in sites for node in site.node_ids}
    partners = _list_partners(view)
    sites += partners
    site_of |= {partner.id: partner.id for partner in partners}
    links = _group_links(view, site_of)
    named = [site for link in view.topology.links for site in link.sites] if view.topology else []
    sites.sort(key=lambda site: (*named, site.id).index(site.id))
    boxes, width, height = _place(_order(sites, list(links)))
    fastest = max((link.skr or 0.0 for link in view.links.values()), default=0.0) or 1.0
    order = list(boxes)
    lines = []
    labels = []
    # Links in trouble are drawn last, so that no other covers them.
    for pair, link in sorted(links.items(), key=lambda item: BEST_FIRST.index(_colour(view, item[1]))):
        one, other = boxes[pair[0]], boxes[pair[1]]
        texts = [_describe_link(view, link), *_name_link(view, pair)]
        lines.append(_draw_link(one, other, _style_link(view, link, fastest, crowd=len(links)), texts))
        if len(links) <= MAX_LABELS:
            # Diagonals cross in the middle.
            share = 0.5 if abs(order.index(pair[0]) - order.index(pair[1])) in (1, len(order) - 1) else 0.33
            labels.append(_label(one.x + share * (other.x - one.x), one.y + share * (other.y - one.y), texts))
    root = view.reference.active_root if view.reference else None
    crossings = {(site_of.get(hop.sender), site_of.get(hop.receiver)) for hop in root.path} if root else set()
    arrows = [_draw_arrow(boxes[a], boxes[b]) for a in boxes for b in boxes if a != b and (a, b) in crossings]
    drawn = "".join((*lines, *(_draw_site(box, view, root) for box in boxes.values()), *labels, *arrows))
    return (
        f'<svg viewBox="0 0 {width:.0f} {height:.0f}" role="img" aria-label="sites, nodes and quantum links">'
        f"{_ARROWHEAD}{drawn}</svg>"
    )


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


def _place(sites: Sequence[Site]) -> tuple[dict[str, _Box], float, float]:
    """Returns the box of each site, and the width and height of the map."""
    count = len(sites)
    tallest = max(map(_measure, sites), default=0)
    angles = [math.pi * ((2 * number - 1) / count - 0.5) for number in range(count)]
    width = max(WIDTH, count * (BOX + GAP) / 2)
    height = tallest + 4 + (max(1, count / 3.5) * (tallest + GAP) if count > 2 else 0)
    xs = _spread([math.cos(angle) for angle in angles], width, BOX / 2 + 2)
    ys = _spread([math.sin(angle) for angle in angles], height, tallest / 2 + 2)
    return {site.id: _Box(site, x, y) for site, x, y in zip(sites, xs, ys, strict=True)}, width, height


def _spread(values: Sequence[float], length: float, margin: float) -> list[float]:
    low = min(values, default=0)
    high = max(values, default=0)
    if high - low < 1e-6:
        return [length / 2] * len(values)
    return [margin + (length - 2 * margin) * (value - low) / (high - low) for value in values]


def _measure(site: Site) -> int:
    """The height of a site's box."""
    return 60 + ROW * len(site.node_ids)


def _colour(view: View, link: Link | None) -> str:
    """Without a current report a link is grey, but one that was last seen in trouble stays red."""
    if link is None or not (view.is_current(link) or link_colour(link) == BAD):
        return OFF
    return link_colour(link)


def _describe_link(view: View, link: Link | None) -> str:
    if link is None:
        return "state and QBER unknown"
    if view.is_current(link):
        return link_text(link, short=True)
    return f"state unknown, last {link.state_name.lower().replace('_', ' ')}"


def _style_link(view: View, link: Link | None, fastest: float, crowd: int) -> str:
    """The width of a good link shows its key rate."""
    width = 4.0
    colour = _colour(view, link)
    if link is not None and colour == GOOD:
        width = 1 + min(1.0, 15 / crowd) * (1 + 5 * math.sqrt((link.skr or 0.0) / fastest))
    is_up = link is not None and view.is_current(link) and link.state is LinkState.UP
    return f'stroke="{colour}" stroke-width="{width:.1f}"' + ("" if is_up else ' stroke-dasharray="7 7"')


def _draw_link(one: _Box, other: _Box, style: str, texts: Sequence[str]) -> str:
    title = escape(f"{one.site.id} - {other.site.id}: {'; '.join(texts)}")
    ends = f'x1="{one.x:.0f}" y1="{one.y:.0f}" x2="{other.x:.0f}" y2="{other.y:.0f}"'
    return f"<line {ends} {style}><title>{title}</title></line>"


def _draw_arrow(sender: _Box, receiver: _Box) -> str:
    """A short arrow beside the link, which ends at the edge of the receiving site."""
    dx = receiver.x - sender.x
    dy = receiver.y - sender.y
    length = math.hypot(dx, dy)
    dx = dx / length
    dy = dy / length
    aside_x = 13 * dy
    aside_y = -13 * dx
    inside = min(
        (half + 4 + aside * math.copysign(1, step)) / abs(step)
        for half, aside, step in ((BOX / 2, aside_x, dx), (receiver.height / 2, aside_y, dy))
        if abs(step) > 1e-6
    )
    x = receiver.x + aside_x - inside * dx
    y = receiver.y + aside_y - inside * dy
    title = escape(f"root: {sender.site.id} to {receiver.site.id}")
    return (
        f'<path d="M{x - 34 * dx:.0f} {y - 34 * dy:.0f}L{x:.0f} {y:.0f}" stroke="{ROOT}" stroke-width="2.5" '
        f'marker-end="url(#qk-arrow)"><title>{title}</title></path>'
    )


def _draw_site(box: _Box, view: View, root: RootEpoch | None) -> str:
    site = box.site
    left = box.x - BOX / 2
    top = box.y - box.height / 2
    preferred = view.topology is not None and view.topology.declared.preferred_site == site.id
    name = "" if site.node_ids == (site.id,) and view.topology is None else f"site {site.id}"
    kmes = f"KME: {', '.join(site.kme_ids)}" if site.kme_ids else "no KME" if view.topology else "KME unknown"
    if site.id.startswith(PARTNERS):
        name = f"partner {site.id.removeprefix(PARTNERS)}"
        kmes = kmes if site.kme_ids else "KME unknown"
    parts = [
        f'<rect x="{left:.0f}" y="{top:.0f}" width="{BOX}" height="{box.height}" rx="8" fill="{PAPER}" '
        f'stroke="{OFF}" stroke-width="1.5"/>',
        _text(left + 14, top + 22, f"{name}, preferred" if preferred else name, "font-weight: 600", BOX - 24),
        *(_draw_node(left + 28, top + 55 + ROW * row, node, view, root) for row, node in enumerate(site.node_ids)),
        _text(left + 14, top + box.height - 10, kmes, "opacity: .7", BOX - 24),
    ]
    return f'<g aria-label="{escape(site.id)}">{"".join(parts)}</g>'


def _draw_node(x: float, y: float, name: str, view: View, root: RootEpoch | None) -> str:
    status = view.nodes.get(name)
    witness = view.reference is not None and any(m.witness for m in view.reference.members if m.id == name)
    if status is None and name in view.asked:
        colour = OFF
        state = "waiting"
        title = f"{name} has not responded yet"
    elif status is None:
        colour = OFF
        state = "not in your profile"
        title = f"{name} is a witness" if witness else f"add {name} to [endpoints] of your profile"
    elif isinstance(status, QkmsError):
        denied = status.category is Category.DENIED
        colour = OFF if denied else BAD
        state = "status denied" if denied else "no response"
        title = str(status)
    else:
        sealed = not witness and status.seal is not None and status.seal.sealed
        cut_off = status.header is not None and not has_quorum(status)
        members = view.reference.members if view.reference else ()
        behind = next((member.behind for member in members if member.id == name), None)
        colour = WARN if sealed or cut_off or status.warnings else NODE
        notes = [
            "no quorum" if cut_off else status.role.name.lower(),
            "sealed" if sealed else "",
            f"{behind:,} behind" if behind else "",
        ]
        state = ", ".join(filter(None, notes))
        title = f"{name}: release {status.version}, revision {status.revision}, term {status.term}"
        title = "; ".join((title, *status.warnings))
    circle = f'<circle cx="{x:.0f}" cy="{y:.0f}" stroke="{colour}" stroke-width="2.5"'
    leads = isinstance(status, NodeStatus) and status.role is Role.LEADER
    source = "witness: holds no root" if witness else _describe_source(name, status, root)
    return "".join(
        (
            f'{circle} r="{RADIUS + 5}" fill="none"/>' if leads else "",
            f'{circle} r="{RADIUS}" fill="{PAPER if witness else colour}"><title>{escape(title)}</title></circle>',
            f'<text x="{x + 26:.0f}" y="{y - 3:.0f}"{_fit(f"{name} {state}", BOX - 62)}>'
            f'<tspan style="font-weight: 600">{escape(name)}</tspan> <tspan>{escape(state)}</tspan></text>',
            _text(x + 26, y + 13, source, "opacity: .7" if witness else f"fill: {ROOT}", BOX - 62),
        )
    )


def _describe_source(name: str, status: NodeStatus | QkmsError | None, root: RootEpoch | None) -> str:
    """Where a node got the active root."""
    if root is None:
        return ""
    if isinstance(status, NodeStatus) and root.epoch not in status.open_epochs:
        return "lacks the root"
    if name == root.seeded_by:
        return "seeded the root"
    hops = [hop for hop in root.path if hop.receiver == name]
    if not hops or name not in root.confirmed_by:
        return ""
    return f"root from {hops[-1].sender}, {'under QKD' if hops[-1].qkd_key_id else 'in the site'}"


def _text(x: float, y: float, text: str, style: str, room: int) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" style="{style}"{_fit(text, room)}>{escape(text)}</text>' if text else ""


def _fit(text: str, room: int) -> str:
    """Attributes that narrow a text which is too long."""
    return f' textLength="{room}" lengthAdjust="spacingAndGlyphs"' if LETTER * len(text) > room else ""


def _label(x: float, y: float, texts: Sequence[str]) -> str:
    """Lines of text on a link, with room around them."""
    width = min(BOX, LETTER * max(map(len, texts))) + 10
    height = 16 * len(texts) + 5
    top = y - height / 2
    box = f'<rect x="{x - width / 2:.0f}" y="{top:.0f}" width="{width}" height="{height}" fill="{PAPER}"/>'
    styles = ("text-anchor: middle", "text-anchor: middle; opacity: .7")
    return box + "".join(
        _text(x, top + 15 + 16 * row, text, styles[row > 0], BOX) for row, text in enumerate(texts)
    )
