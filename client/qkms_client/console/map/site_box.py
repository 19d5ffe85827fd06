"""Draws one site with its nodes and KMEs as SVG. The module is pure, and escapes every text."""

from dataclasses import dataclass
from html import escape

from qkms.access_patterns import PARTNERS
from qkms_client.console.drawing import BAD, OFF, WARN
from qkms_client.console.polling.view import NOT_RESPONDING, View
from qkms_client.errors import Category, QkmsError
from qkms_client.types import NodeStatus, Role, RootEpoch, Site
from qkms_client.verdict.members import has_quorum

BOX, ROW, RADIUS = 270, 46, 11
"""Width of a site, height of a node, radius of a node."""
LETTER = 7
"""Approximate width of a letter."""
NODE = "var(--qk-node)"
PAPER = "var(--qk-paper)"
ROOT = "var(--qk-root)"


@dataclass(frozen=True)
class Box:
    """A site with its centre."""

    site: Site
    x: float
    y: float

    @property
    def height(self) -> int:
        """The height, which grows with the nodes."""
        return measure(self.site)


def measure(site: Site) -> int:
    """The height of a site's box."""
    return 60 + ROW * len(site.node_ids)


def draw_site(box: Box, view: View, root: RootEpoch | None) -> str:
    """Returns the box of a site, with the state of each node and where it got the root."""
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
        draw_text(left + 14, top + 22, f"{name}, preferred" if preferred else name, "font-weight: 600", BOX - 24),
        *(_draw_node(left + 28, top + 55 + ROW * row, node, view, root) for row, node in enumerate(site.node_ids)),
        draw_text(left + 14, top + box.height - 10, kmes, "opacity: .7", BOX - 24),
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
        state = "status denied" if denied else NOT_RESPONDING
        title = str(status)
    else:
        sealed = not witness and status.seal is not None and status.seal.sealed
        cut_off = status.header is not None and not has_quorum(status)
        behind = view.count_behind(name)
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
            draw_text(x + 26, y + 13, source, "opacity: .7" if witness else f"fill: {ROOT}", BOX - 62),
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


def draw_text(x: float, y: float, text: str, style: str, room: int) -> str:
    """Returns a line of text that is at most `room` wide."""
    return f'<text x="{x:.0f}" y="{y:.0f}" style="{style}"{_fit(text, room)}>{escape(text)}</text>' if text else ""


def _fit(text: str, room: int) -> str:
    """Attributes that narrow a text which is too long."""
    return f' textLength="{room}" lengthAdjust="spacingAndGlyphs"' if LETTER * len(text) > room else ""
