"""Draws the versions of a key over time as SVG. Pure; escapes every text."""

from collections.abc import Sequence
from datetime import datetime

from qkms.cli.times import format_time
from qkms_client.console.drawing import BAD, GOOD, OFF, SOFT, WARN
from qkms_client.types import KeyVersion, VersionState

WIDTH = 1100
LEFT = 110
ROW = 24
COLOURS = {
    "staged": SOFT,
    "active": GOOD,
    "deactivated": "var(--qk-old)",
    "disabled or to be destroyed": WARN,
    "compromised": BAD,
    "destroyed or aborted": OFF,
}
LEGEND = "The colour is a version's state now. Pale: it existed. Solid: it was the primary version."
_STATES = {
    VersionState.PRE_ACTIVATION: "staged",
    VersionState.ACTIVE: "active",
    VersionState.DEACTIVATED: "deactivated",
    VersionState.SUSPENDED: "disabled or to be destroyed",
    VersionState.DESTROY_SCHEDULED: "disabled or to be destroyed",
    VersionState.COMPROMISED: "compromised",
}


def describe_state(version: KeyVersion) -> str:
    """Returns a version's state in words. One that was destroyed without ever being active is "aborted"."""
    if version.state is VersionState.DESTROYED and version.activate_time is None:
        return "aborted"
    return version.state.name.lower().replace("_", " ")


def draw_versions(versions: Sequence[KeyVersion], now: datetime) -> str:
    """A row for each version, the newest on top, above a time axis. Their numbers may have gaps."""
    begun = min((one.create_time for one in versions if one.create_time), default=now)
    now = max([now, *(time for one in versions for time in (one.create_time, one.activate_time) if time)])
    span = max((now - begun).total_seconds(), 1.0)

    def draw_bar(start: datetime | None, end: datetime | None, style: str, title: str) -> str:
        left, right = (
            LEFT + (WIDTH - LEFT - 4) * ((t or now) - begun).total_seconds() / span for t in (start, end)
        )
        size = f'x="{left:.1f}" width="{max(3.0, right - left):.1f}" height="18" rx="3"'
        return f"<rect {size} {style}><title>{title}</title></rect>"

    parts = []
    succeeded: datetime | None = None
    for row, one in enumerate(sorted(versions, key=lambda one: -one.version)):
        style = f'y="{ROW * row}" fill="{COLOURS.get(_STATES.get(one.state, ""), OFF)}"'
        erased = one.destroy_time if one.state is VersionState.DESTROYED else None
        parts.append(f'<text x="0" y="{ROW * row + 14}">v{one.version}</text>')
        parts.append(draw_bar(one.create_time, erased, f'{style} fill-opacity="0.35"', describe_state(one)))
        if one.activate_time is not None:
            until = min(filter(None, (succeeded, erased)), default=None)
            parts.append(draw_bar(one.activate_time, until, style, "primary"))
            succeeded = one.activate_time
    bottom = ROW * len(versions)
    parts.append(f'<line x1="{LEFT}" x2="{WIDTH}" y1="{bottom}" y2="{bottom}" stroke="{OFF}"/>')
    for x, anchor, time in ((LEFT, "start", begun), (WIDTH, "end", now)):
        label = format_time(time)
        parts.append(f'<text x="{x}" y="{bottom + 16}" text-anchor="{anchor}" opacity=".7">{label}</text>')
    frame = f'viewBox="0 0 {WIDTH} {bottom + 22}" role="img" aria-label="versions over time"'
    return f"<svg {frame}>{''.join(parts)}</svg>"
