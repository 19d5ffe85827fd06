"""The page about quantum links: all of them in a table, and the curves of one."""

from nicegui import ui

from qkms_client.console import drawing
from qkms_client.console.frame import charts
from qkms_client.console.frame.address import get_address
from qkms_client.console.frame.charts import Curve, Panel
from qkms_client.console.frame.layout import PAGE, define_column, keep_place, listing, page_layout, problem, shown
from qkms_client.console.frame.live import follow
from qkms_client.console.polling.monitor import Monitor
from qkms_client.console.polling.view import Pair, View, name_pair, to_pair
from qkms_client.descriptions.links import format_rate, name_alarm, percent
from qkms_client.types import Link

LIMIT = 0.11
"""QBER from which no key is secret."""
_COLUMNS = ("link", "state", "alarms", "QBER", "skr", "fill", "empty at", "reported by")
_LINK = """<q-td :props="props">
  <a v-if="props.row['reported by']" :href="'/links?link=' + encodeURIComponent(props.value)"
    @click.exact.prevent="$parent.$emit('choose', props.value)">{{ props.value }}</a>
  <span v-else>{{ props.value }}</span>
</q-td>"""


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/links")
    def links_page() -> None:
        address = get_address()
        with page_layout("/links", monitor):
            follow(lambda: _explain_absence(monitor), lambda text: ui.label(text) if text else None)
            titles = [define_column(name, name) for name in _COLUMNS]
            table = ui.table(rows=[], columns=titles, row_key="link", pagination=PAGE)
            table.props("flat dense").classes("w-full").add_slot("body-cell-link", _LINK)
            table.props[":table-row-class-fn"] = "row => row.bad ? 'qk-row-bad' : ''"
            table.on("choose", lambda event: address.update({"link": event.args}))

            def fill(rows: list[dict[str, object]]) -> None:
                table.rows = rows
                table.set_visibility(bool(rows))
                table.props["hide-pagination"] = len(rows) <= PAGE

            def choose() -> Pair | str:
                """Returns the link that the address names, or why it is missing. The default is the worst one."""
                links = monitor.links
                if not links:
                    return ""
                if not address.get("link"):
                    worst = max(
                        sorted(links), key=lambda pair: (drawing.rank_link(links[pair]), links[pair].qber or 0)
                    )
                    address.update({"link": name_pair(worst)}, replaces=True)
                name = address.get("link")
                return next(
                    (pair for pair in links if name_pair(pair) == name), f"No node reports the link {name}."
                )

            follow(lambda: list_rows(monitor), fill)
            keep_place(table, "links")
            follow(choose, lambda pair: ui.label(pair) if isinstance(pair, str) else _show_link(monitor, pair))


def list_rows(view: View) -> list[dict[str, object]]:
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
    bad = {name_pair(pair) for pair, link in view.links.items() if drawing.link_colour(link) == drawing.BAD}
    return [{**dict(zip(_COLUMNS, row, strict=True)), "bad": row[0] in bad} for row in rows]


def _explain_absence(view: View) -> str:
    if view.links:
        return ""
    if view.link_errors and not view.reports:
        return f"No node reports its links: {view.link_errors[min(view.link_errors)]}"
    return "No node that responds has a quantum link." if view.reports else "Waiting for the cluster…"


def _describe(view: View, link: Link) -> tuple[str, ...]:
    start = name_pair(to_pair(link)), view.name_state(link), ", ".join(view.name_alarms(link))
    if not view.is_current(link):
        return *start, *[""] * 4, f"{link.node_id}, {shown(link.observe_time)}"
    return (
        *start,
        percent(link.qber) or "unknown",
        format_rate(link.skr) or "unknown",
        f"{link.fill:.0%}" if link.fill is not None else "unknown",
        shown(link.expected_exhaustion_time),
        link.node_id,
    )


def _show_link(monitor: Monitor, pair: Pair) -> None:
    baseline = monitor.links[pair].qber_baseline
    marks = {"no secret key": 100 * LIMIT} | ({} if baseline is None else {"baseline": 100 * baseline})
    rates = (
        Curve("key produced (skr)", "skr", charts.GREEN, 0.001),
        Curve("key drawn by one end", "used", charts.RED, 0.001),
    )
    panels = (
        Panel("QBER, %", [Curve("QBER", "qber", charts.BLUE, 100)], marks=marks, least=15),
        Panel("kbit/s", rates),
        Panel("fill, %", [Curve("fill level of the store", "fill", charts.AMBER, 100)], least=100),
    )
    charts.add_chart(name_pair(pair), panels, lambda: monitor.curves.get(pair))

    def read_troubles() -> tuple[list[str], list[tuple[object, ...]]]:
        link = monitor.links.get(pair)
        alarms = [alarm for each, alarm in monitor.alarms if to_pair(each) == pair]
        errors = [error for error in (link.error, link.telemetry_error) if error] if link else []
        errors += [f"The current alarms of {node} are unknown." for node in pair if node in monitor.link_errors]
        return errors, [(name_alarm(alarm), alarm.cause, alarm.raise_time) for alarm in alarms]

    def draw_troubles(troubles: tuple[list[str], list[tuple[object, ...]]]) -> None:
        for error in troubles[0]:
            problem(error)
        listing(("alarm", "cause", "since"), troubles[1], "" if troubles[0] else "no active alarms")

    follow(read_troubles, draw_troubles)
