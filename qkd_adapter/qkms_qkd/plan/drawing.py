"""Draws a plan as PNG or SVG: the map of its links, and rate over distance. Needs matplotlib, the extra `plot`."""

import math
from itertools import cycle
from typing import TYPE_CHECKING

import networkx as nx

from qkms_qkd.pictures import new_figure, save
from qkms_qkd.plan.blocks import compute_rate
from qkms_qkd.plan.devices import DataSheet, repeaterless_bound
from qkms_qkd.plan.report import Result, format_range

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_BLUE = "#1f5f99"
_RED = "#c0392b"
_GREY = "#777777"
_COLOURS = (_BLUE, "#c77d0a", "#2e8b57", "#7d4e9e", "#a0522d", "#3a8f9e")
BOUND_HZ = 1.0e9
"""Pulse rate for which the bound is drawn."""


def draw(result: Result, path: str) -> None:
    """Writes the drawing. Raises PlottingUnavailable, OSError."""
    figure = new_figure(12.0, 6.0)
    where, rates = figure.subplots(1, 2)
    _draw_map(where, result)
    _draw_rates(rates, result)
    save(figure, path)


def _draw_map(axes: Axes, result: Result) -> None:
    positions = _positions(result)
    widest = max((one.low_bps for one in result.links), default=0.0) or 1.0
    for one in result.links:
        (x, y), (u, v) = (positions[name] for name in one.link.sites)
        used = result.distribution.spent.get(one.sites, 0.0) / one.low_bps if one.low_bps else math.inf
        colour = _RED if used > 1 else "#c77d0a" if used > 0.5 else _BLUE
        width = 1.0 + 5.0 * max(0.0, 1 + math.log10(max(one.low_bps / widest, 1e-6)) / 6)
        axes.plot([x, u], [y, v], color=colour, lw=width, ls="-" if one.secret_bps else ":", zorder=1)
        caption = f"{one.link.km:g} km\n{format_range(one) if one.secret_bps else 'no key'}"
        axes.annotate(caption, ((x + u) / 2, (y + v) / 2), fontsize=8, ha="center", va="center", color="#333333",
                      bbox={"boxstyle": "round,pad=0.2", "fc": "white", "ec": "none", "alpha": 0.8})  # fmt: skip
    nodes = set(result.plan.cluster.sites) if result.plan.cluster is not None else set()
    for name, (x, y) in positions.items():
        axes.plot(x, y, "o", ms=15, color=_BLUE if name in nodes else _GREY, zorder=2)
        axes.annotate(name, (x, y), xytext=(0, 13), textcoords="offset points", ha="center", fontweight="bold")
    axes.set_title("links (width: key rate; red: too little; blue sites: nodes of the cluster)", fontsize=10)
    axes.margins(0.15)
    axes.set_aspect("equal", adjustable="datalim")
    axes.axis("off")


def _positions(result: Result) -> dict[str, tuple[float, float]]:
    given = {site.id: site.at for site in result.plan.sites if site.at is not None}
    if len(given) == len(result.plan.sites):
        return given
    network: nx.Graph[str] = nx.Graph()
    network.add_nodes_from(site.id for site in result.plan.sites)
    network.add_edges_from(one.link.sites for one in result.links)
    found = nx.spring_layout(network, seed=7)
    return {name: (float(x), float(y)) for name, (x, y) in found.items()}


def _draw_rates(axes: Axes, result: Result) -> None:
    furthest = max(600.0, *(1.2 * one.link.km for one in result.links if one.link.km < 2_000), 0.0)
    distances = [furthest * step / 300 for step in range(1, 301)]
    used = {(one.link.device, one.link.repeaters) for one in result.links}
    for colour, (name, repeaters) in zip(_COLOURS * len(used), sorted(used), strict=False):
        device = result.plan.device(name)
        curve = [compute_rate(device, km, device.loss_db(km), repeaters) or math.nan for km in distances]
        label = f"{name} with {repeaters} repeaters" if repeaters else name
        axes.plot(distances, curve, color=colour, label=label)
        for compared in result.comparisons:
            if compared.device == name and compared.model_bps:
                axes.plot(compared.trial.km, compared.model_bps, "s", color=colour, mfc="none", ms=9)
        if not isinstance(device, DataSheet):
            ideal = [device.performance(km, device.loss_db(km), repeaters).secret_bps for km in distances]
            axes.plot(distances, [rate or math.nan for rate in ideal], color=colour, ls=":", lw=1)
        for one in result.links:
            if (one.link.device, one.link.repeaters) == (name, repeaters) and one.secret_bps > 0:
                ends = [rate * 24 / one.link.hours_per_day for rate in (one.low_bps, one.secret_bps)]
                axes.plot([one.link.km] * 2, ends, "o-", color=colour)
    _draw_trials(axes, result)
    bound = [repeaterless_bound(0.2 * km) * BOUND_HZ for km in distances]
    axes.plot(distances, bound, color="black", ls="--", lw=1, label="bound without repeaters (fibre, 1 GHz)")
    axes.set_yscale("log")
    axes.set_ylim(1e-2, 1e10)
    axes.set_xlim(0, furthest)
    axes.set_xlabel("distance, km")
    axes.set_ylabel("secret bits per second")
    axes.grid(alpha=0.25)
    axes.legend(fontsize=8, loc="upper right")
    axes.set_title(
        "rate over distance (dotted: ideal; dots: the range of each link, with its margin)", fontsize=10
    )


def _draw_trials(axes: Axes, result: Result) -> None:
    trials = dict.fromkeys(one.trial for one in result.comparisons)
    for marker, trial in zip(cycle("*Xv"), trials, strict=False):
        loss = f", {trial.db:g} dB" if trial.db is not None else ""
        label = f"measured: {trial.name}{loss}; {trial.source}"
        axes.plot(trial.km, trial.secret_bps, marker, color=_RED, ms=7, label=label)
    if trials:
        axes.plot([], [], "s", color=_GREY, mfc="none", ms=9, label="a device of this plan at the trial's loss")
