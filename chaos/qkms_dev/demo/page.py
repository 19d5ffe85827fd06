"""Writes a tour as one HTML page that needs nothing else: what happened when, where, and how long calls took."""

from collections.abc import Iterable, Mapping, Sequence
from html import escape
from itertools import cycle, groupby
from math import ceil, cos, log10, pi, sin
from statistics import quantiles

from qkms_dev.demo.watching import Record

WIDTH = 1200
LEFT = 130
ROW = 26
GAP = 10
LATENCY = 130
FASTEST_S = 0.001
SLOWEST_S = 10.0

STYLE = """
:root { --ink: #1d2733; --soft: #5d6b7a; --paper: #ffffff; --line: #d9e0e7; --lead: #1f5f99; --follow: #a9c4de;
  --down: #c0392b; --good: #2e8b57; --root: #e4dcf3; --next-root: #c5b3e6; --step: #eef2f6;
  --other: #e0b040 }
@media (prefers-color-scheme: dark) { :root { --ink: #e4eaf1; --soft: #9aa8b8; --paper: #141a21; --line: #2d3947;
  --lead: #5aa0e0; --follow: #35526f; --down: #e8705f; --good: #3d8a62; --root: #352b4d; --next-root: #5a4690;
  --step: #1e2833; --other: #a57f22 } }
body { font: 16px/1.5 system-ui, sans-serif; color: var(--ink); background: var(--paper); margin: 0 auto;
  max-width: 1240px; padding: 2rem 1rem }
h1 { margin: 0 0 .2rem; font-size: 1.7rem } h2 { margin: 2rem 0 .5rem; font-size: 1.2rem } p { margin: .3rem 0 }
svg { width: 100%; height: auto; display: block } text { fill: var(--ink); font: 13px system-ui, sans-serif }
.halo { paint-order: stroke; stroke: var(--paper); stroke-width: 6px }
.soft { color: var(--soft); fill: var(--soft) } .failed { color: var(--down); font-weight: 600 }
.wide { overflow-x: auto }
table { border-collapse: collapse; width: 100% }
td, th { text-align: left; vertical-align: top; padding: .35rem .6rem .35rem 0 }
td, th { border-bottom: 1px solid var(--line) }
td:last-child { white-space: nowrap; text-align: right }
.figures { display: flex; flex-wrap: wrap; gap: 1rem 2.5rem }
.figures b { display: block; font-size: 1.5rem }
.legend { display: flex; flex-wrap: wrap; gap: .2rem 1.4rem; margin: .5rem 0; padding: 0; list-style: none;
  font-size: .85rem }
.legend i { display: inline-block; width: 1.4rem; height: .8rem; margin-right: .4rem; vertical-align: -1px }
.legend .dot { width: .6rem; height: .6rem; border-radius: 50% } .legend .line { height: 4px; vertical-align: 3px }
"""
LINKS = {"up": "var(--good)", "empty": "var(--soft)", "cut": "var(--down)"}
ROLES = {"leader": "var(--lead)", "follower": "var(--follow)", "down": "var(--down)"}
OTHER_ROLE = "var(--other)"
ROOTS = ("var(--root)", "var(--next-root)")
DASHED = "repeating-linear-gradient(90deg, var(--down) 0 7px, transparent 7px 13px)"
MAP_LEGEND = (
    ("dot", "var(--lead)", "node"),
    ("dot", "var(--down)", "node that was killed"),
    ("line", "var(--good)", "QKD link"),
    ("line", DASHED, "QKD link that was cut"),
)


def page(record: Record, version: str) -> str:
    """The text of the page."""
    failed = next((step for step in record.steps if not step.succeeded), None)
    verdict = (
        f'<span class="failed">failed at “{escape(failed.title)}”</span>' if failed else "every step succeeded"
    )
    return f"""<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>A tour of qkms</title><style>{STYLE}</style></head><body>
<h1>A tour of qkms {escape(version)}</h1>
<p>{len(record.steps)} steps on {len(record.nodes)} nodes: {verdict}.</p>
{_figures(record)}
<h2>The cluster</h2>
{_map(record)}
{_legend(MAP_LEGEND)}
<h2>What happened</h2>
{_legend(_list_timeline_legend(record))}
<div class="wide">{_timeline(record)}</div>
<p class="soft">The numbers are those of the steps below. Each dot is one encryption by a service; its height is
the time that it took. Move the pointer over a bar to see what it says.</p>
<h2>Step by step</h2>
{_steps(record)}
</body></html>
"""


def _legend(entries: Iterable[tuple[str, str, str]]) -> str:
    """Each entry is a shape, its colour and its meaning."""
    items = (
        f'<li><i class="{shape}" style="background: {fill}"></i>{escape(text)}</li>'
        for shape, fill, text in entries
    )
    return f'<ul class="legend">{"".join(items)}</ul>'


def _list_timeline_legend(record: Record) -> list[tuple[str, str, str]]:
    others = sorted({sample.role for sample in record.samples} - ROLES.keys())
    return [
        ("bar", ROLES["leader"], "leader"),
        ("bar", ROLES["follower"], "follower"),
        *([("bar", OTHER_ROLE, " or ".join(others))] if others else []),
        ("bar", ROLES["down"], "node down, or link cut"),
        ("bar", LINKS["up"], "link up"),
        ("bar", LINKS["empty"], "link intact, but without keys"),
        *(("bar", colour, f"root {root}") for root, colour in _colour_roots(record).items()),
        ("dot", "var(--lead)", "encryption"),
        ("dot", "var(--down)", "failed encryption"),
    ]


def _colour_roots(record: Record) -> dict[str, str]:
    roots = sorted({sample.root for sample in record.samples} - {""})
    return dict(zip(roots, cycle(ROOTS)))


def _figures(record: Record) -> str:
    taken = [call.took_s for call in record.calls if call.took_s is not None]
    failures = len(record.calls) - len(taken)
    figures = [("encryptions", f"{len(taken):,}"), ("failed", f"{failures:,}")]
    if len(taken) > 1:
        cuts = quantiles(taken, n=100)
        figures += [("median", f"{cuts[49] * 1000:.1f} ms"), ("99th percentile", f"{cuts[98] * 1000:.0f} ms")]
        figures.append(("longest", f"{max(taken) * 1000:.0f} ms"))
    cells = "".join(f'<div><b>{value}</b><span class="soft">{name}</span></div>' for name, value in figures)
    return f'<div class="figures">{cells}</div>'


def _map(record: Record) -> str:
    """The nodes in a circle with their QKD links, and what was done to them."""
    count = max(1, len(record.nodes))
    angles = {node: 2 * pi * number / count - pi / 2 for number, node in enumerate(record.nodes)}
    positions = {node: (600 + 230 * cos(angle), 130 + 95 * sin(angle)) for node, angle in angles.items()}
    cut = {sample.ends for sample in record.links if sample.state == "cut"}
    killed = {sample.node for sample in record.samples if sample.role == "down"}
    parts = []
    labels = []
    for ends in sorted({sample.ends for sample in record.links}):
        (x, y), (u, v) = (positions[node] for node in ends)
        style = 'stroke="var(--down)" stroke-dasharray="7 6"' if ends in cut else 'stroke="var(--good)"'
        parts.append(f'<line x1="{x:.0f}" y1="{y:.0f}" x2="{u:.0f}" y2="{v:.0f}" stroke-width="4" {style}/>')
        if ends in cut:
            labels.append(_text((x + u) / 2, (y + v) / 2 + 5, "cut, then healed", "middle"))
    for node, (x, y) in positions.items():
        colour = "var(--down)" if node in killed else "var(--lead)"
        parts.append(f'<circle cx="{x:.0f}" cy="{y:.0f}" r="16" fill="{colour}"/>')
        label = f"{node}: killed as leader, then restarted" if node in killed else node
        right = x >= 599
        labels.append(_text(x + (26 if right else -26), y + 5, label, "start" if right else "end"))
    drawn = "".join((*parts, *labels))
    return f'<svg viewBox="0 0 {WIDTH} 215" role="img" aria-label="nodes and QKD links">{drawn}</svg>'


def _text(x: float, y: float, text: str, anchor: str) -> str:
    return f'<text class="halo" x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(text)}</text>'


def _timeline(record: Record) -> str:
    # The start of the processes would take half of the width.
    begin_s = min((sample.at_s for sample in record.samples), default=0.0)
    end_s = max((step.ended_s for step in record.steps), default=begin_s) + 0.01

    def x(at_s: float) -> float:
        return LEFT + (WIDTH - LEFT - 10) * (min(max(at_s, begin_s), end_s) - begin_s) / (end_s - begin_s)

    def bar(row: int, begun_s: float, ended_s: float, colour: str, title: str, label: str = "") -> str:
        left = x(begun_s)
        width = max(1.5, x(ended_s) - x(begun_s))
        drawn = f'<rect x="{left:.1f}" y="{_top(row)}" width="{width:.1f}" height="{ROW}" fill="{colour}">'
        drawn += f"<title>{escape(title)}</title></rect>"
        fitting = [text for text in (label, label.partition(",")[0]) if width > 7 * len(text) + 6]
        if fitting:
            drawn += _label(left + width / 2, row, fitting[0], "middle")
        elif ended_s == end_s:  # the last root epoch is named however short it is
            drawn += _label(left + width - 3, row, label.partition(",")[0], "end")
        return drawn

    def line(
        name: str, seen: Sequence[tuple[float, str]], colours: Mapping[str, str], named: bool = False
    ) -> None:
        """A row in which each state has its colour; states without a name are left out."""
        for (begun_s, ended_s), state in _spans(seen, end_s):
            if state:
                colour = colours.get(state, OTHER_ROLE)
                label = state if named else ""
                parts.append(bar(len(rows), begun_s, ended_s, colour, f"{name}: {state}", label))
        rows.append(name)

    parts = []
    rows = ["steps"]
    for number, step in enumerate(record.steps, 1):
        colour = "var(--step)" if step.succeeded else "var(--down)"
        if step.ended_s > begin_s:
            parts.append(bar(0, step.begun_s, step.ended_s - 0.02, colour, f"{number}. {step.title}", str(number)))
    for node in record.nodes:
        line(node, sorted((sample.at_s, sample.role) for sample in record.samples if sample.node == node), ROLES)
    line("root", _kept((sample.at_s, sample.root) for sample in record.samples), _colour_roots(record), named=True)
    for ends in sorted({sample.ends for sample in record.links}):
        states = [(sample.at_s, sample.state) for sample in record.links if sample.ends == ends]
        line(f"link {' - '.join(end.removeprefix('node-') for end in ends)}", states, LINKS)
    base = _top(len(rows)) + LATENCY
    for took_s, label in ((0.001, "1 ms"), (0.1, "100 ms"), (10.0, "10 s")):
        y = _height(base, took_s)
        parts.append(f'<line x1="{LEFT}" x2="{WIDTH - 10}" y1="{y:.1f}" y2="{y:.1f}" stroke="var(--line)"/>')
        parts.append(f'<text class="soft" x="{LEFT - 8}" y="{y + 4:.1f}" text-anchor="end">{label}</text>')
    for call in record.calls:
        colour, took_s = ("var(--lead)", call.took_s) if call.took_s is not None else ("var(--down)", SLOWEST_S)
        parts.append(f'<circle cx="{x(call.at_s):.1f}" cy="{_height(base, took_s):.1f}" r="2" fill="{colour}"/>')
    names = (f'<text x="0" y="{_top(row) + 18}">{escape(name)}</text>' for row, name in enumerate(rows))
    ticks = (
        f'<text class="soft" x="{x(second):.1f}" y="{base + 22}" text-anchor="middle">{second} s</text>'
        for second in range(ceil(begin_s), int(end_s) + 1, max(1, round((end_s - begin_s) / 12)))
    )
    drawn = "".join((*parts, *names, *ticks))
    size = f'viewBox="0 0 {WIDTH} {base + 32}" style="min-width: 760px"'
    return f'<svg {size} role="img" aria-label="timeline">{drawn}</svg>'


def _label(x: float, row: int, text: str, anchor: str) -> str:
    return f'<text x="{x:.1f}" y="{_top(row) + 18}" text-anchor="{anchor}">{escape(text)}</text>' if text else ""


def _top(row: int) -> int:
    return row * (ROW + GAP)


def _height(base: int, took_s: float) -> float:
    share = log10(min(max(took_s, FASTEST_S), SLOWEST_S) / FASTEST_S) / log10(SLOWEST_S / FASTEST_S)
    return base - (LATENCY - 20) * share


def _kept(roots: Iterable[tuple[float, str]]) -> list[tuple[float, str]]:
    """Returns the newest root known at each sample, so that the row has no gap while no node responds."""
    found: list[tuple[float, str]] = []
    for at_s, root in sorted(roots):
        newest = max((root, found[-1][1]) if found else (root,))
        found.append((at_s, newest))
    return found


def _spans(seen: Sequence[tuple[float, str]], end_s: float) -> list[tuple[tuple[float, float], str]]:
    """Joins equal states that follow each other; each lasts until the next one."""
    groups = [(next(iter(group))[0], state) for state, group in groupby(seen, key=lambda one: one[1])]
    following = [*groups[1:], (end_s, "")]
    return [((begun, ended), state) for (begun, state), (ended, _) in zip(groups, following, strict=False)]


def _steps(record: Record) -> str:
    rows = "".join(
        f"<tr><td>{number}</td><td>{escape(step.title)}</td>"
        f"<td{'' if step.succeeded else ' class=failed'}>{escape(step.result).replace(chr(10), '<br>')}</td>"
        f"<td>{step.ended_s - step.begun_s:.1f} s</td></tr>"
        for number, step in enumerate(record.steps, 1)
    )
    return f'<div class="wide"><table><tr><th></th><th>step</th><th>result</th><th></th></tr>{rows}</table></div>'
