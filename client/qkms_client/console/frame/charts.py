"""Charts of figures over time, with a legend and a choice of the time range."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from nicegui import ui

from qkms_client.console.frame.address import get_address
from qkms_client.console.polling.monitor import POLL_INTERVAL_S
from qkms_client.console.polling.series import Point, Series

RANGES = {5: "5 min", 30: "30 min", 180: "3 h", 1_440: "24 h"}
"""Time ranges, in minutes."""
BLUE = "#3b82c4"
GREEN = "#2e8b57"
RED = "#c0392b"
AMBER = "#b8730a"
GREY = "#7b8896"
_TOP = 60
_ROW = 105


@dataclass(frozen=True)
class Curve:
    """The figure `name` of a series, multiplied by `scale`."""

    label: str
    name: str
    colour: str
    scale: float = 1.0


@dataclass(frozen=True)
class Panel:
    """Curves with one unit. `least`: the axis reaches at least this value. `marks`: horizontal lines, by label."""

    unit: str
    curves: Sequence[Curve]
    least: float = 0
    marks: Mapping[str, float] = field(default_factory=dict)


def add_chart(title: str, panels: Sequence[Panel], read: Callable[[], Series | None]) -> None:
    """Adds panels above one time axis, which follow the series that `read` returns."""
    address = get_address()
    with ui.row().classes("w-full items-center justify-between"):
        ui.label(title).classes("text-h6").props('role="heading" aria-level="2"')
        minutes = ui.toggle(RANGES, value=address.choose("minutes", RANGES)).props(
            'no-caps unelevated aria-label="time range"'
        )
    chart = ui.echart(_build_options(panels), renderer="svg").classes("w-full")
    chart.style(f"height: {_TOP + _ROW * len(panels)}px")
    curves = [curve for panel in panels for curve in panel.curves]

    def update() -> None:
        now = datetime.now(UTC)
        series = read()
        begin = now - timedelta(minutes=minutes.value)
        points = downsample(series.list_since(begin)) if series else []
        for axis in chart.options["xAxis"]:
            axis.update(min=_to_ms(begin), max=_to_ms(now))
        for drawn, curve in zip(chart.options["series"], curves, strict=True):
            seen = ((point.time, point.values.get(curve.name)) for point in points)
            drawn["data"] = [
                [_to_ms(time), None if value is None else round(curve.scale * value, 3)] for time, value in seen
            ]
        for axis, panel in zip(chart.options["yAxis"], panels, strict=True):
            values = (c.scale * (point.values.get(c.name) or 0) for point in points for c in panel.curves)
            axis["max"] = panel.least if max(values, default=0) <= panel.least and panel.least else None
        chart.update()

    update()
    minutes.on_value_change(update)
    minutes.on_value_change(lambda: address.update({"minutes": minutes.value}))
    ui.timer(POLL_INTERVAL_S, update)


def downsample(points: list[Point], limit: int = 600) -> list[Point]:
    """As many points as a chart can show, with the newest. Each keeps its share of the time."""
    if len(points) <= limit:
        return points
    step = (points[-1].time - points[0].time) / (limit - 1) or timedelta(seconds=1)
    return list({(point.time - points[0].time) // step: point for point in points}.values())


def _build_options(panels: Sequence[Panel]) -> dict[str, Any]:
    rows = range(len(panels))
    return {
        "animation": False,
        "useUTC": True,
        "textStyle": {"color": GREY},
        "legend": {"top": 0, "type": "scroll", "icon": "roundRect", "itemHeight": 4, "textStyle": {"color": GREY}},
        "grid": [{"left": 60, "right": 36, "top": _TOP + _ROW * row, "height": 65} for row in rows],
        "tooltip": {"trigger": "axis"},
        "xAxis": [
            {
                "type": "time",
                "gridIndex": row,
                "axisLabel": {"show": row == rows[-1], "hideOverlap": True},
                "name": "UTC" if row == rows[-1] else "",
                "nameGap": 4,
            }
            for row in rows
        ],
        "yAxis": [
            {"name": panel.unit, "gridIndex": row, "min": 0, "splitNumber": 2} for row, panel in enumerate(panels)
        ],
        "series": [
            {
                "type": "line",
                "showSymbol": False,
                "xAxisIndex": row,
                "yAxisIndex": row,
                "name": curve.label,
                "color": curve.colour,
                "markLine": _build_marks(panel.marks if curve is panel.curves[0] else {}),
            }
            for row, panel in enumerate(panels)
            for curve in panel.curves
        ],
    }


def _build_marks(marks: Mapping[str, float]) -> dict[str, Any]:
    return {
        "silent": True,
        "symbol": "none",
        "data": [{"yAxis": value, "name": name} for name, value in marks.items()],
        "lineStyle": {"color": GREY},
        "label": {"formatter": "{b}", "position": "insideStartTop", "color": GREY},
    }


def _to_ms(time: datetime) -> int:
    return int(time.timestamp() * 1000)
