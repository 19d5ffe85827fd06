"""Colours and texts of links. Pure."""

from qkms_client.descriptions.links import format_rate, percent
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


def describe_figures(link: Link) -> list[str]:
    """Returns the QBER, and the key rate and fill level if they are known."""
    fill = None if link.fill is None else f"fill {link.fill:.0%}"
    return [f"QBER {percent(link.qber) or 'unknown'}", *filter(None, (format_rate(link.skr), fill))]
