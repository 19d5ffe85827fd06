"""Colours and texts of links. Pure."""

from qkms_client.types import AlarmSeverity, Link, LinkState

GOOD = "var(--qk-good)"
SOFT = "var(--qk-soft)"
WARN = "var(--qk-warn)"
BAD = "var(--qk-bad)"
OFF = "var(--qk-off)"
QBER_WARN = 0.06
QBER_BAD = 0.09
BEST_FIRST = (GOOD, OFF, WARN, BAD)


def link_colour(link: Link) -> str:
    """Green, amber or red by QBER and alarms; grey if the QBER is unknown."""
    if link.state is not LinkState.UP:
        return BAD
    worst = max((alarm.severity for alarm in link.alarms), default=AlarmSeverity.CLEARED)
    if worst >= AlarmSeverity.MAJOR or (link.qber or 0.0) >= QBER_BAD:
        return BAD
    if worst >= AlarmSeverity.WARNING or (link.qber or 0.0) >= QBER_WARN:
        return WARN
    return OFF if link.qber is None else GOOD


def rank_link(link: Link) -> tuple[int, bool]:
    """Higher for a worse report."""
    return BEST_FIRST.index(link_colour(link)), link.state is not LinkState.UP


def link_text(link: Link, *, short: bool = False) -> str:
    """QBER, key rate and fill level."""
    if link.state is not LinkState.UP:
        return link.state_name.lower().replace("_", " ")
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
