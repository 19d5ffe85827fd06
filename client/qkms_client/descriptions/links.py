"""Describes quantum links in words, for `qkms links` and the console."""

from qkms_client.types import LinkAlarm


def name_alarm(alarm: LinkAlarm, *, with_kme: bool = False) -> str:
    """Returns an alarm's kind and severity, such as `QBER_HIGH critical`."""
    text = f"{alarm.kind.name} {alarm.severity.name.lower()}"
    return f"{alarm.kme_id}: {text}" if with_kme else text


def percent(fraction: float | None) -> str | None:
    """Formats a fraction as a percentage with two decimals."""
    return f"{fraction:.2%}" if fraction is not None else None


def format_rate(bps: float | None) -> str | None:
    """Formats a rate for people, with three digits: `71.1 kbit/s`."""
    if bps is None:
        return None
    for factor, unit in ((1e9, "Gbit/s"), (1e6, "Mbit/s"), (1e3, "kbit/s")):
        if bps >= 0.9995 * factor:
            return f"{bps / factor:.3g} {unit}"
    return f"{round(bps, 3):.3g} bit/s"
