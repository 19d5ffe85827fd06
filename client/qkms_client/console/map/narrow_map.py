"""Draws the map for a narrow window as SVG.

The sites are in a column, with numbered links beside them, and the links' states follow below.
The module is pure, and escapes every text.
"""

from html import escape

from qkms_client.console.map.content import Edge, collect
from qkms_client.console.map.site_box import BOX, PAPER, ROOT, Box, draw_site, draw_text, measure
from qkms_client.console.polling.view import View

WIDTH, GAP, LINE = 380, 14, 17
"""Width of the map, distance between sites, and height of a line of text."""
_INDENT = 30


def draw_narrow_map(view: View) -> str:
    """The links in trouble have the first numbers."""
    content = collect(view)
    boxes = {}
    top = 2.0
    for site in content.sites:
        boxes[site.id] = Box(site, BOX / 2 + 2, top + measure(site) / 2)
        top += measure(site) + GAP
    order = list(boxes)
    arcs = []
    badges = []
    entries = []
    for number, edge in enumerate(reversed(content.edges), start=1):
        upper, lower = sorted(edge.pair, key=order.index)
        span = order.index(lower) - order.index(upper)
        reach = 35 + (WIDTH - BOX - 52) * (span - 1) / max(1, len(order) - 2)
        inset = 30 / span  # so that the arcs of one site begin at different heights
        start, end = boxes[upper].y + inset, boxes[lower].y - inset
        side = BOX + 2
        bend = side + reach * 4 / 3
        path = f"M{side} {start:.0f}C{bend:.0f} {start:.0f} {bend:.0f} {end:.0f} {side} {end:.0f}"
        arcs.append(f'<path d="{path}" fill="none" {edge.style}><title>{escape(edge.title)}</title></path>')
        badges.append(_draw_badge(side + reach, (start + end) / 2, number, edge))
        texts = [(" - ".join(edge.pair), "font-weight: 600")]
        texts += [(text, edge.style_text(row)) for row, text in enumerate((*edge.states, *edge.names))]
        texts += [
            (f"root: {sender} to {receiver}", f"fill: {ROOT}")
            for sender, receiver in (edge.pair, edge.pair[::-1])
            if (sender, receiver) in content.crossings
        ]
        entries.append(_draw_badge(13, top + 12, number, edge))
        for text, style in texts:
            top += LINE
            entries.append(draw_text(_INDENT, top, text, style, WIDTH - _INDENT))
        top += GAP
    sites = [draw_site(box, view, content.root) for box in boxes.values()]
    drawn = "".join((*reversed(arcs), *sites, *reversed(badges), *entries))
    frame = f'viewBox="0 0 {WIDTH} {top:.0f}" role="img" aria-label="sites, nodes and quantum links"'
    return f"<svg {frame}>{drawn}</svg>"


def _draw_badge(x: float, y: float, number: int, edge: Edge) -> str:
    circle = f'<circle cx="{x:.0f}" cy="{y:.0f}" r="11" fill="{PAPER}" stroke="{edge.colour}" stroke-width="2.5"/>'
    return circle + draw_text(x, y + 4, str(number), "text-anchor: middle", 22)
