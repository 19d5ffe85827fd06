"""The page about quantum links: all of them in a table, and the curves of one."""

from datetime import UTC, datetime

from nicegui import ui

from qkms_client.console import charts, drawing
from qkms_client.console.charts import Curve, Panel
from qkms_client.console.layout import PAGE, listing, page_layout, problem, shown
from qkms_client.console.live import follow
from qkms_client.console.monitor import Monitor
from qkms_client.console.view import Pair, View, name_pair, to_pair
from qkms_client.types import Link

LIMIT = 0.11
"""QBER from which no key is secret."""
_COLUMNS = ("link", "state", "QBER", "key rate", "store", "empty in", "alarms", "reported by")
_LINK = """<q-td :props="props">
  <a v-if="props.row['reported by']" :href="'/links?link=' + encodeURIComponent(props.value)">{{ props.value }}</a>
  <span v-else>{{ props.value }}</span>
</q-td>"""


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/links")
    def links_page(link: str = "") -> None:
        with page_layout("/links", monitor):
            follow(lambda: _explain_absence(monitor), lambda text: ui.label(text) if text else None)
            titles = [{"name": name, "label": name, "field": name, "align": "left"} for name in _COLUMNS]
            table = ui.table(rows=[], columns=titles, row_key="link", pagination=PAGE)
            table.props("flat dense").classes("w-full").add_slot("body-cell-link", _LINK)
            chosen: list[Pair] = []

            def fill(rows: list[dict[str, str]]) -> None:
                table.rows = rows
                table.set_visibility(bool(rows))
                table.props["hide-pagination"] = len(rows) <= PAGE

            def choose() -> Pair | None:
                """The link that was asked for, or else the worst when the page was opened."""
                links = monitor.links
                if links and not (chosen and chosen[0] in links):
                    ranks = {pair: (drawing.rank_link(each), each.qber or 0.0) for pair, each in links.items()}
                    chosen[:] = [max(sorted(links), key=lambda pair: (name_pair(pair) == link, ranks[pair]))]
                return chosen[0] if links else None

            follow(lambda: list_rows(monitor), fill)
            follow(choose, lambda pair: _show_link(monitor, pair) if pair else None)


def list_rows(view: View) -> list[dict[str, str]]:
    """A row for each link that a node reports, and for those of the topology that none does."""
    rows = [_describe(view, link) for _, link in sorted(view.links.items())]
    if view.topology:
        site_of = {node: site.id for site in view.topology.sites for node in site.node_ids}
        reported = [{site_of.get(node) for node in pair} for pair in view.links]
        rows += [
            (f"sites {' - '.join(link.sites)}", "unknown: no node reports it", *[""] * 6)
            for link in view.topology.links
            if {*link.sites} not in reported
        ]
    return [dict(zip(_COLUMNS, row, strict=True)) for row in rows]


def _explain_absence(view: View) -> str:
    if view.links:
        return ""
    if view.link_errors and not view.reports:
        return f"No node reports its links: {view.link_errors[min(view.link_errors)]}"
    return "No node that responds has a quantum link." if view.reports else "Waiting for the cluster…"


def _describe(view: View, link: Link) -> tuple[str, ...]:
    name = name_pair(to_pair(link))
    state = link.state_name.lower().replace("_", " ")
    alarms = ", ".join(
        alarm.severity.name.lower() for each, alarm in view.alarms if to_pair(each) == to_pair(link)
    )
    if not view.is_current(link):
        return name, f"unknown, last {state}", *[""] * 4, alarms, f"{link.node_id}, {shown(link.observe_time)}"
    return (
        name,
        state,
        f"{link.qber:.2%}" if link.qber is not None else "unknown",
        drawing.rate_text(link.skr) if link.skr is not None else "unknown",
        f"{link.fill:.0%}" if link.fill is not None else "unknown",
        _left(link),
        alarms,
        link.node_id,
    )


def _left(link: Link) -> str:
    """Time until the store is empty."""
    if link.expected_exhaustion_time is None:
        return ""
    minutes = max(0.0, (link.expected_exhaustion_time - datetime.now(UTC)).total_seconds()) / 60
    return f"{minutes:.0f} min" if minutes < 180 else f"{minutes / 60:.0f} h"


def _show_link(monitor: Monitor, pair: Pair) -> None:
    baseline = monitor.links[pair].qber_baseline
    marks = {"no secret key": 100 * LIMIT} | ({} if baseline is None else {"baseline": 100 * baseline})
    rates = (
        Curve("key produced", "skr", charts.GREEN, 0.001),
        Curve("key used by one end", "used", charts.RED, 0.001),
    )
    panels = (
        Panel("QBER, %", [Curve("QBER", "qber", charts.BLUE, 100)], marks=marks, least=15),
        Panel("kbit/s", rates),
        Panel("store, %", [Curve("fill level of the store", "fill", charts.AMBER, 100)], least=100),
    )
    charts.add_chart(name_pair(pair), panels, lambda: monitor.curves.get(pair))

    def read_troubles() -> tuple[list[str], list[tuple[object, ...]]]:
        link = monitor.links.get(pair)
        alarms = [alarm for each, alarm in monitor.alarms if to_pair(each) == pair]
        errors = [error for error in (link.error, link.telemetry_error) if error] if link else []
        errors += [f"The current alarms of {node} are unknown." for node in pair if node in monitor.link_errors]
        return errors, [(alarm.severity.name.lower(), alarm.cause, alarm.raise_time) for alarm in alarms]

    def draw_troubles(troubles: tuple[list[str], list[tuple[object, ...]]]) -> None:
        for error in troubles[0]:
            problem(error)
        listing(("alarm", "cause", "since"), troubles[1], "no alarms")

    follow(read_troubles, draw_troubles)
