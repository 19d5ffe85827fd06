"""Draws nodes, links and key versions as SVG. Pure; escapes every text."""

import math
from collections.abc import Mapping, Sequence
from datetime import datetime
from html import escape

from qkms_client.errors import QkmsError
from qkms_client.types import AlarmSeverity, KeyVersion, Link, LinkState, NodeStatus, Role, VersionState

WIDTH, HEIGHT, RADIUS = 900, 460, 22
GOOD, SOFT, WARN, BAD, OFF = (
    "var(--qk-good)",
    "var(--qk-soft)",
    "var(--qk-warn)",
    "var(--qk-bad)",
    "var(--qk-off)",
)
QBER_WARN, QBER_BAD = 0.06, 0.09
VERSION_COLOURS = {
    VersionState.PRE_ACTIVATION: SOFT,
    VersionState.ACTIVE: GOOD,
    VersionState.DEACTIVATED: "var(--qk-old)",
    VersionState.SUSPENDED: WARN,
    VersionState.COMPROMISED: BAD,
    VersionState.DESTROY_SCHEDULED: WARN,
    VersionState.DESTROYED: OFF,
}


def cluster(
    nodes: Mapping[str, NodeStatus | QkmsError], links: Mapping[tuple[str, str], Link], lag: Mapping[str, int]
) -> str:
    """The nodes in a circle with their quantum links. Colour shows QBER, width the key rate."""
    positions = {
        name: (
            WIDTH / 2 + 290 * math.cos(2 * math.pi * number / len(nodes) - math.pi / 2),
            HEIGHT / 2 + 165 * math.sin(2 * math.pi * number / len(nodes) - math.pi / 2),
        )
        for number, name in enumerate(sorted(nodes))
    }
    fastest = max((link.skr or 0.0 for link in links.values()), default=0.0) or 1.0
    parts, labels = [], []
    crowd = min(1.0, 15 / max(1, len(links)))
    # Links in trouble are drawn last, so that no other covers them.
    for pair, link in sorted(links.items(), key=lambda item: (link_colour(item[1]) != GOOD, item[0])):
        if not set(pair) <= set(positions):
            continue
        (x, y), (u, v) = (positions[name] for name in pair)
        width = 1 + crowd * (1 + 7 * math.sqrt((link.skr or 0.0) / fastest)) if link_colour(link) == GOOD else 5
        dashes = "" if link.state is LinkState.UP else ' stroke-dasharray="7 7"'
        text = f"{pair[0]} - {pair[1]}: {link_text(link)}"
        parts.append(
            f'<line x1="{x:.0f}" y1="{y:.0f}" x2="{u:.0f}" y2="{v:.0f}" stroke="{link_colour(link)}" '
            f'stroke-width="{width:.1f}"{dashes}><title>{escape(text)}</title></line>'
        )
        if len(links) <= 15:
            labels.append(_label((x + u) / 2, (y + v) / 2, link_text(link, short=True)))
    kmes = {pair[0]: link.source_kme_id for pair, link in links.items()}
    kmes |= {pair[1]: link.target_kme_id for pair, link in links.items()}
    for name, (x, y) in positions.items():
        labels.append(_node(x, y, name, nodes[name], lag.get(name, 0), kmes.get(name, "")))
    drawn = "".join((*parts, *labels))
    return f'<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img" aria-label="nodes and quantum links">{drawn}</svg>'


def link_colour(link: Link) -> str:
    """Green, amber or red by QBER and alarms; grey without a status."""
    if link.state is not LinkState.UP:
        return BAD
    worst = max((alarm.severity for alarm in link.alarms), default=AlarmSeverity.CLEARED)
    if worst >= AlarmSeverity.MAJOR or (link.qber or 0.0) >= QBER_BAD:
        return BAD
    return WARN if worst >= AlarmSeverity.WARNING or (link.qber or 0.0) >= QBER_WARN else GOOD


def link_text(link: Link, *, short: bool = False) -> str:
    """QBER, key rate and fill level."""
    if link.state is not LinkState.UP:
        return link.state.name.lower().replace("_", " ")
    parts = [f"QBER {link.qber:.1%}" if link.qber is not None else "QBER unknown"]
    parts.append(rate_text(link.skr))
    if link.fill is not None:
        parts.append(f"{link.fill:.0%} full" if short else f"store {link.fill:.0%} full")
    return ", ".join(parts)


def rate_text(bps: float | None) -> str:
    """A key rate."""
    if bps is None:
        return "rate unknown"
    return f"{bps / 1000:.1f} kbit/s" if bps >= 1000 else f"{bps:.0f} bit/s"


def versions(found: Sequence[KeyVersion], now: datetime) -> str:
    """A row for every version: when it was created, protected data, and ended."""
    begun = min((one.create_time for one in found if one.create_time), default=now)
    span = max((now - begun).total_seconds(), 1.0)

    def x(time: datetime | None) -> float:
        return 70 + 800 * (((time or now) - begun).total_seconds() / span)

    parts = []
    for row, one in enumerate(found):
        y = 26 * row + 6
        following = next((other.activate_time for other in found if other.version > one.version), None)
        used_until = following if one.activate_time else None
        state = one.state.name.lower().replace("_", " ")
        left, right = x(one.create_time), x(one.destroy_time if one.state is VersionState.DESTROYED else None)
        parts.append(f'<text x="0" y="{y + 14}">v{one.version}</text>')
        parts.append(
            f'<rect x="{left:.1f}" y="{y}" width="{max(3.0, right - left):.1f}" height="18" rx="3" '
            f'fill="{VERSION_COLOURS.get(one.state, OFF)}" fill-opacity="0.35"><title>{state}</title></rect>'
        )
        if one.activate_time is not None:
            left, right = x(one.activate_time), x(used_until)
            parts.append(
                f'<rect x="{left:.1f}" y="{y}" width="{max(3.0, right - left):.1f}" height="18" rx="3" '
                f'fill="{VERSION_COLOURS.get(one.state, OFF)}"><title>protected new data</title></rect>'
            )
    drawn = "".join(parts)
    return f'<svg viewBox="0 0 880 {26 * len(found) + 6}" role="img" aria-label="versions over time">{drawn}</svg>'


def _node(x: float, y: float, name: str, status: NodeStatus | QkmsError, behind: int, kme: str) -> str:
    text = str(status)
    if isinstance(status, QkmsError):
        colour, notes = BAD, ["no response"]
    else:
        text = f"{name}: release {status.version}, revision {status.revision}, term {status.term}"
        text = "; ".join((text, *status.warnings))
        sealed = status.seal is not None and status.seal.sealed
        colour = WARN if sealed or status.warnings else "var(--qk-node)"
        notes = [status.role.name.lower(), *(["sealed"] if sealed else [])]
        notes += [f"{behind:,} behind"] if behind else []
    leads = isinstance(status, NodeStatus) and status.role is Role.LEADER
    ring = f'<circle cx="{x:.0f}" cy="{y:.0f}" r="{RADIUS + 6}" fill="none" stroke="{colour}" stroke-width="3"/>'
    right = x >= WIDTH / 2 - 1
    at, anchor = (x + 36, "start") if right else (x - 36, "end")
    return "".join(
        (
            ring if leads else "",
            f'<circle cx="{x:.0f}" cy="{y:.0f}" r="{RADIUS}" fill="{colour}">',
            f"<title>{escape(text)}</title></circle>",
            _text(at, y - 2, name, anchor, "font-weight: 600"),
            _text(at, y + 15, ", ".join(notes), anchor),
            _text(at, y + 31, kme, anchor, "opacity: .7") if kme else "",
        )
    )


def _text(x: float, y: float, text: str, anchor: str, style: str = "") -> str:
    styled = f' style="{style}"' if style else ""
    return f'<text class="halo" x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{styled}>{escape(text)}</text>'


def _label(x: float, y: float, text: str) -> str:
    """Text on a line, with room around it."""
    width = 7 * len(text) + 10
    box = f'<rect x="{x - width / 2:.0f}" y="{y - 11:.0f}" width="{width}" height="21" fill="var(--qk-paper)"/>'
    return box + f'<text x="{x:.0f}" y="{y + 4:.0f}" text-anchor="middle">{escape(text)}</text>'
