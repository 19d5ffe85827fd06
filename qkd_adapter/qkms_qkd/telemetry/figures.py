"""Reads the figures of a link from one document: units, ranges and age. Pure."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from qkms.sentences import Text
from qkms_qkd.telemetry.documents import Format, Scalar, TelemetryError, find, normalize

Figure = Literal["qber", "key_rate", "state"]
QberUnit = Literal["fraction", "percent"]
RateUnit = Literal["bit/s", "kbit/s", "Mbit/s"]

_BITS_PER_SECOND = {"bit/s": 1, "kbit/s": 1_000, "Mbit/s": 1_000_000}


@dataclass(frozen=True, slots=True)
class Layout:
    """Where a document has each figure (see `documents`), and what its values mean.

    Attributes:
        up: The values of the link's state which mean that the link is up.
        time: The selector of the time at which the figures were measured.
    """

    format: Format
    selectors: Mapping[Figure, str]
    qber_unit: QberUnit = "fraction"
    key_rate_unit: RateUnit = "bit/s"
    up: tuple[Scalar, ...] = ()
    time: str | None = None
    max_age_s: float = 60.0


def read_figure(layout: Layout, figure: Figure, document: bytes, now_s: float) -> float:
    """Returns the QBER as a fraction, the key rate in bit/s, or whether the link is up. Raises TelemetryError."""
    selector = layout.selectors[figure]
    value, measured_s = find(layout.format, document, selector)
    if measured_s is not None:
        _check_age(layout, selector, now_s - measured_s)
    if layout.time is not None:
        _check_age(
            layout, layout.time, now_s - _read_time(layout.time, find(layout.format, document, layout.time).value)
        )
    if figure == "state":
        return normalize(value) in map(normalize, layout.up)
    number = _read_number(selector, value)
    if figure == "key_rate":
        return number * _BITS_PER_SECOND[layout.key_rate_unit]
    qber = number / 100 if layout.qber_unit == "percent" else number
    if qber > 1:
        raise TelemetryError(f"{selector} is {number:g}, which is over 100%; check qber_unit")
    return qber


def explain_doubt(layout: Layout, qber: float) -> str:
    """Why a QBER may have been read in the wrong unit; empty if it is plausible.

    No link makes keys above 11%, so a fraction that is read as a percentage gives at most 0.11%. The best real
    links show about twice that. The opposite mistake needs no warning, because it stops the link.
    """
    if layout.qber_unit != "percent" or not 0 < qber <= 0.0012:
        return ""
    return Text(
        "a QBER below 0.12% is implausible",
        'if the device reports fractions, qber_unit = "percent" reads an eavesdropper\'s 25% as 0.25%',
    )


def _read_number(selector: str, value: Scalar) -> float:
    """Reads a non-negative number, also from a string, which is how RESTCONF and Prometheus' query API send it."""
    try:
        number = math.nan if isinstance(value, bool) else float(value)
    except ValueError, OverflowError:
        number = math.nan
    # Devices send -1 or NaN while they measure nothing.
    if not 0 <= number < 1e18:
        raise TelemetryError(f"{selector} is negative, too large or not a number")
    return number


def _read_time(selector: str, value: Scalar) -> float:
    try:
        return _read_number(selector, value)
    except TelemetryError:
        pass
    try:
        time = datetime.fromisoformat(str(value))
    except ValueError:
        time = None
    if time is None or time.tzinfo is None:
        raise TelemetryError(f"{selector} is neither Unix seconds nor an RFC 3339 time")
    return time.timestamp()


def _check_age(layout: Layout, selector: str, age_s: float) -> None:
    if not abs(age_s) <= layout.max_age_s:
        when = f"{age_s:.0f} s old" if age_s > 0 else f"{-age_s:.0f} s in the future"
        raise TelemetryError(f"{selector} is {when}, over the limit of {layout.max_age_s:g} s")
