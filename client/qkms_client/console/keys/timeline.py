"""Draws the versions of a key and their use over time as SVG. Pure; escapes every text.

Only the bars stretch with the window, so the text keeps its size in a narrow one.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from html import escape

from qkms.cli.times import format_time
from qkms_client.console.drawing import GOOD, OFF, SOFT, WARN
from qkms_client.console.keys.key_states import name_state
from qkms_client.console.keys.version_use import Need, Use
from qkms_client.types import KeyVersion, VersionState

ROW = 58
SPAN = 99
"""The percentage of the width that the time axis takes. The rest leaves room for a bar that begins now."""
_INK = "var(--qk-ink)"
_COLOURS = {
    Need.PRIMARY: "var(--qk-node)",
    Need.IN_USE: WARN,
    Need.UNUSED: GOOD,
    Need.UNKNOWN: OFF,
    Need.NONE_TO_JUDGE: SOFT,
}
COLOURS = {need.value or "staged, or being destroyed": colour for need, colour in _COLOURS.items()} | {
    "first to last call": _INK
}
LEGEND = "Pale: the version existed. Solid: it was the primary version."


def draw_versions(versions: Sequence[KeyVersion], uses: Mapping[int, Use], now: datetime) -> str:
    """A row for each version, the newest on top, above a time axis. Their numbers may have gaps."""
    begun = min((one.create_time for one in versions if one.create_time), default=now)
    now = max([now, *(time for one in versions for time in (one.create_time, one.activate_time) if time)])
    span = max((now - begun).total_seconds(), 1.0)

    def draw_bar(start: datetime | None, end: datetime | None, style: str, title: str) -> str:
        left, right = (SPAN * min(1, max(0, ((t or now) - begun).total_seconds() / span)) for t in (start, end))
        size = f'x="{left:.2f}" width="{max(100 - SPAN, right - left):.2f}"'
        return f"<rect {size} {style}><title>{title}</title></rect>"

    parts = []
    bars = []
    succeeded: datetime | None = None
    for row, one in enumerate(sorted(versions, key=lambda one: -one.version)):
        use = uses[one.version]
        colour = _COLOURS[use.need]
        top = ROW * row
        style = f'y="{top + 35}" height="14" fill="{colour}"'
        erased = one.destroy_time if one.state is VersionState.DESTROYED else None
        name = ", ".join(filter(None, (f"v{one.version} {name_state(one)}", use.need.value)))
        parts.append(f'<text x="0" y="{top + 13}" style="font-weight: 600">{escape(name)}</text>')
        parts.append(f'<text x="0" y="{top + 29}" opacity=".7">{escape(use.detail)}</text>')
        bars.append(draw_bar(one.create_time, erased, f'{style} fill-opacity="0.4"', name_state(one)))
        if one.activate_time is not None:
            until = min(filter(None, (succeeded, erased)), default=None)
            bars.append(draw_bar(one.activate_time, until, style, "primary"))
            succeeded = one.activate_time
        if use.period is not None:
            bars.append(draw_bar(*use.period, f'y="{top + 39}" height="6" fill="{_INK}"', "calls"))
    bottom = ROW * len(versions)
    stretched = f'width="100%" height="{bottom}" viewBox="0 0 100 {bottom}" preserveAspectRatio="none"'
    parts.append(f"<svg {stretched}>{''.join(bars)}</svg>")
    parts.append(f'<line x1="0" x2="100%" y1="{bottom}" y2="{bottom}" stroke="{OFF}"/>')
    for x, anchor, time in (("0", "start", begun), ("100%", "end", now)):
        label = format_time(time)
        parts.append(f'<text x="{x}" y="{bottom + 16}" text-anchor="{anchor}" opacity=".7">{label}</text>')
    frame = f'width="100%" height="{bottom + 22}" role="img" aria-label="versions and their use over time"'
    return f"<svg {frame}>{''.join(parts)}</svg>"
