"""Draws sites with their nodes and KMEs, partners, links, and the path of the root as SVG, for a wide window.

The module is pure, and escapes every text.
"""

import math
from collections.abc import Sequence
from html import escape

from qkms_client.console.drawing import BAD, GOOD, OFF, WARN
from qkms_client.console.map.content import Edge, collect
from qkms_client.console.map.site_box import BOX, LETTER, PAPER, ROOT, Box, draw_site, draw_text, measure
from qkms_client.console.polling.view import View
from qkms_client.types import Site

WIDTH, GAP = 1100, 150
"""Least width of the map, and least distance between sites."""
MAX_LABELS = 10
"""Among more links than these, only those in trouble have a label."""
MIN_SCALE = 0.75
"""A map that would have to shrink further scrolls instead."""
COLOURS = {
    "no alarm": GOOD,
    "warning": WARN,
    "not UP, or a major alarm": BAD,
    "unknown": OFF,
    "path of the root": ROOT,
}
LEGEND = "A ring marks the leader, a hollow node a witness. A dashed link offers no keys, or nobody reports it."
_ARROWHEAD = (
    '<defs><marker id="qk-arrow" viewBox="0 0 10 10" refX="9" refY="5" markerWidth="6" markerHeight="6" '
    f'orient="auto"><path d="M0 0L10 5L0 10z" fill="{ROOT}"/></marker></defs>'
)


def draw_map(view: View) -> str:
    """The sites around an ellipse, with linked ones side by side."""
    content = collect(view)
    boxes, width, height = _place(content.sites)
    order = list(boxes)
    lines = []
    labels = []
    for edge in content.edges:
        one, other = (boxes[site] for site in edge.pair)
        ends = f'x1="{one.x:.0f}" y1="{one.y:.0f}" x2="{other.x:.0f}" y2="{other.y:.0f}"'
        lines.append(f"<line {ends} {edge.style}><title>{escape(edge.title)}</title></line>")
        if len(content.edges) <= MAX_LABELS or edge.colour in (WARN, BAD):
            # Diagonals cross in the middle.
            share = (
                0.5 if abs(order.index(one.site.id) - order.index(other.site.id)) in (1, len(order) - 1) else 0.33
            )
            labels.append(_label(one.x + share * (other.x - one.x), one.y + share * (other.y - one.y), edge))
    arrows = [
        _draw_arrow(boxes[a], boxes[b]) for a in boxes for b in boxes if a != b and (a, b) in content.crossings
    ]
    drawn = "".join((*lines, *(draw_site(box, view, content.root) for box in boxes.values()), *labels, *arrows))
    return (
        f'<svg viewBox="0 0 {width:.0f} {height:.0f}" style="min-width: {MIN_SCALE * width:.0f}px" role="img" '
        f'aria-label="sites, nodes and quantum links">{_ARROWHEAD}{drawn}</svg>'
    )


def _place(sites: Sequence[Site]) -> tuple[dict[str, Box], float, float]:
    """Returns the box of each site, and the width and height of the map."""
    count = len(sites)
    tallest = max(map(measure, sites), default=0)
    angles = [math.pi * ((2 * number - 1) / count - 0.5) for number in range(count)]
    width = max(WIDTH, count * (BOX + GAP) / 2)
    height = tallest + 4 + (max(1, count / 3.5) * (tallest + GAP) if count > 2 else 0)
    xs = _spread([math.cos(angle) for angle in angles], width, BOX / 2 + 2)
    ys = _spread([math.sin(angle) for angle in angles], height, tallest / 2 + 2)
    return {site.id: Box(site, x, y) for site, x, y in zip(sites, xs, ys, strict=True)}, width, height


def _spread(values: Sequence[float], length: float, margin: float) -> list[float]:
    low = min(values, default=0)
    high = max(values, default=0)
    if high - low < 1e-6:
        return [length / 2] * len(values)
    return [margin + (length - 2 * margin) * (value - low) / (high - low) for value in values]


def _draw_arrow(sender: Box, receiver: Box) -> str:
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


def _label(x: float, y: float, edge: Edge) -> str:
    """Lines of text on a link, with room around them."""
    texts = [*edge.states, *edge.names]
    width = min(BOX, LETTER * max(map(len, texts))) + 10
    height = 16 * len(texts) + 5
    top = y - height / 2
    box = f'<rect x="{x - width / 2:.0f}" y="{top:.0f}" width="{width}" height="{height}" fill="{PAPER}"/>'
    return box + "".join(
        draw_text(x, top + 15 + 16 * row, text, f"text-anchor: middle; {edge.style_text(row)}", BOX)
        for row, text in enumerate(texts)
    )
