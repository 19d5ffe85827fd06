"""The layout of all pages: colours, navigation, tables, dialogs, and how errors are shown."""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Any

from nicegui import ui

from qkms.cli.times import format_time
from qkms_client.console.frame.address import get_address, keep_view
from qkms_client.console.frame.banner import add_banner
from qkms_client.console.frame.disconnection import add_disconnection_notice
from qkms_client.console.frame.live import follow
from qkms_client.console.polling.monitor import Monitor

PAGES = {
    "/": "Map",
    "/links": "Links",
    "/keys": "Keys",
    "/access": "Access",
    "/audit": "Audit",
    "/cluster": "Cluster",
}
STYLE = """
:root { --qk-good: #2e8b57; --qk-soft: #7aa5cf; --qk-warn: #b8730a; --qk-bad: #c0392b; --qk-off: #9aa5b1;
  --qk-old: #6b89a8; --qk-node: #1f5f99; --qk-paper: #ffffff; --qk-ink: #1d2733; --qk-root: #7440a8 }
body.body--dark { --qk-good: #4cae7b; --qk-soft: #4b78a3; --qk-warn: #e0a040; --qk-bad: #e8705f; --qk-off: #5d6b7a;
  --qk-old: #55718d; --qk-node: #5aa0e0; --qk-paper: #121212; --qk-ink: #e4eaf1; --qk-root: #c39bf0 }
body.body--dark :is(.text-primary, .q-field) { --q-primary: var(--qk-node) }
body.body--dark .text-negative { --q-negative: var(--qk-bad) }
.qk-figure svg { width: 100%; height: auto }
.qk-figure text { fill: var(--qk-ink); font: 13px system-ui, sans-serif }
.qk-wide { overflow-x: auto } .qk-narrow { display: none; max-width: 440px }
@media (max-width: 860px) { .qk-wide { display: none } .qk-narrow { display: block } }
.qk-timeline text { fill: var(--qk-ink); font: 13px system-ui, sans-serif }
.qk-stale { opacity: .45; filter: grayscale(1) }
.qk-verbatim { white-space: pre-wrap; overflow-wrap: anywhere; font-family: monospace; width: 100%;
  padding: .5rem; border: 1px solid var(--qk-off); border-radius: .3rem; max-height: 40vh; overflow-y: auto }
.qk-field { flex: 1 1 10rem } .text-negative, .qk-verdict { overflow-wrap: anywhere }
.nicegui-content { max-width: 1200px; margin: 0 auto; width: 100% }
nav a { color: white; text-decoration: none; padding: .3rem .6rem; border-radius: .3rem }
nav a[aria-current] { background: rgba(255, 255, 255, .25); font-weight: 600 }
.q-table th { white-space: nowrap }
.q-table a { color: var(--qk-node); font-weight: 600 }
.nicegui-column:empty { display: none }
.qk-good { --qk-tone: var(--qk-good) } .qk-warn { --qk-tone: var(--qk-warn) }
.qk-bad { --qk-tone: var(--qk-bad) } .qk-off { --qk-tone: var(--qk-off) }
.qk-verdict { width: 100%; padding: .5rem .8rem; border-left: 6px solid var(--qk-tone); border-radius: .3rem;
  background: color-mix(in srgb, var(--qk-tone) 16%, transparent); font-size: 15px }
.qk-findings { display: flex; align-items: flex-end; gap: .5rem; width: 100% }
.qk-alarms { flex: 1; min-width: 0; margin: 0; padding: 0 0 0 .8rem; list-style: none; line-height: 1.6 }
.qk-alarms div { display: inline } .qk-alarms, .qk-wrap { overflow-wrap: anywhere }
.qk-alarms .qk-severity { display: inline-block; min-width: 4.2rem; color: var(--qk-tone); font-weight: 600 }
.qk-short { white-space: nowrap; overflow: hidden; text-overflow: ellipsis }
.qk-audit td:is(:nth-child(3), :nth-child(5), :nth-child(7)) { overflow-wrap: anywhere } /* names of any length */
.qk-row-bad { background: color-mix(in srgb, var(--qk-bad) 16%, transparent); font-weight: 600 }
.qk-row-bad td { background: none }
@media (max-width: 600px) {
  .q-table thead, .q-table td:empty { display: none }
  .q-table, .q-table tbody { display: block }
  .q-table tr { display: flex; flex-wrap: wrap; gap: 0 1rem; height: auto; padding: .4rem;
    border-bottom: 1px solid var(--qk-off) }
  .q-table td { height: auto; padding: 0; border: 0; white-space: normal; overflow-wrap: anywhere }
  .q-table td::before { content: var(--qk-column) " "; position: static; background: none; opacity: .6;
    font-weight: 400 }
}
.qk-version { padding-top: .4rem; border-top: 1px solid color-mix(in srgb, var(--qk-off) 40%, transparent) }
.qk-swatch { width: 18px; height: 8px; border-radius: 2px }
.qk-code textarea { font-family: monospace; font-size: 12px; word-break: break-all }
a:focus-visible, button:focus-visible { outline: 3px solid var(--qk-warn); outline-offset: 2px }
"""
_COMPARE = (
    """(a, b) => a.replaceAll(',', '') - b.replaceAll(',', '') || a.localeCompare(b, 'en', {numeric: true})"""
)
"""Orders cells that are numbers by their values, and other texts so that node-9 comes before node-10."""
PAGE, MAX_ROWS = 25, 200
"""Rows on one page of a table, and in all of it; a search finds the others."""


@contextmanager
def page_layout(path: str, monitor: Monitor) -> Iterator[None]:
    """A page with the navigation and the verdict; the block adds its content."""
    ui.colors(primary="#1f5f99")
    ui.add_css(STYLE)
    add_disconnection_notice()
    keep_view()
    with ui.header().classes("items-center q-py-sm"):
        ui.label("qkms").classes("text-h6 q-mr-md")
        with ui.element("nav").classes("row items-center"):
            for target, name in PAGES.items():
                link = ui.link(name, target)
                if target == path:
                    link.props('aria-current="page"')
        ui.space()
        follow(monitor.describe_identity, lambda text: ui.label(text).classes("qk-wrap")).classes(replace="")
    with ui.column().classes("w-full gap-3"):
        add_banner(monitor)
        yield


def heading(text: str) -> None:
    """A heading inside a page."""
    ui.label(text).classes("text-h6 q-mt-sm").props('role="heading" aria-level="2"')


def notice(tone: str, title: str, *texts: str) -> None:
    """A coloured box. `tone` is good, warn, bad or off."""
    with ui.element("div").classes(f"qk-verdict qk-{tone}"):
        ui.label(title).classes("text-weight-bold")
        for text in texts:
            ui.label(text)


def caption(text: str) -> None:
    """A remark in small print."""
    ui.label(text).classes("text-caption opacity-70 qk-wrap")


def legend(colours: Mapping[str, str], text: str) -> None:
    """Explains the colours and the other signs of a drawing."""
    with ui.row().classes("items-center text-caption gap-x-4 gap-y-0"):
        for name, colour in colours.items():
            with ui.row().classes("items-center gap-1"):
                ui.element("span").classes("qk-swatch").style(f"background: {colour}")
                ui.label(name)
        ui.label(text).classes("opacity-70")


def action_button(label: str, what: str, on_click: Callable[[], object]) -> ui.button:
    """One of several buttons with the same label; screen readers also say `what` it acts on."""
    button = ui.button(label, on_click=on_click).props("outline no-caps padding='4px 12px'")
    button.props["aria-label"] = f"{label} {what}"
    return button


@contextmanager
def open_dialog(title: str) -> Iterator[ui.dialog]:
    """A dialog that stays while the page behind it is redrawn; the block adds its content. Esc closes it.

    It replaces the page's previous dialog, so a double click opens only one.
    """
    client = ui.context.client
    if (previous := client.storage.get("dialog")) is not None and not previous.is_deleted:
        previous.delete()
    with client.content, ui.dialog(value=True).props("no-backdrop-dismiss no-route-dismiss") as dialog:
        client.storage["dialog"] = dialog
        dialog.on("hide", dialog.delete)
        with ui.card().classes("w-full").style("max-width: 36rem"):
            ui.label(title).classes("text-h6 qk-wrap")
            yield dialog


def listing(
    columns: Sequence[str],
    rows: Sequence[Sequence[object]],
    empty: str = "none",
    *,
    sortable: bool = True,
    unwrapped: Sequence[str] = (),
    is_bad: Callable[[Sequence[object]], bool] = lambda _: False,
    place: str = "",
) -> None:
    """A table whose cells are text.

    Args:
        unwrapped: The columns that keep one line.
        is_bad: Selects the rows that are red.
        place: The name under which the address holds the table's page and order.
    """
    if not rows:
        if empty:
            ui.label(empty).classes("opacity-70")
        return
    names = [str(number) for number in range(len(columns))]
    titles = [
        define_column(name, column, sortable=sortable, wraps=column not in unwrapped)
        for name, column in zip(names, columns, strict=True)
    ]
    cells = [
        {"id": number, "bad": is_bad(row), **{name: shown(cell) for name, cell in zip(names, row, strict=True)}}
        for number, row in enumerate(rows)
    ]
    table = ui.table(rows=cells, columns=titles, row_key="id", pagination=PAGE)
    table.props["hide-pagination"] = len(cells) <= PAGE
    table.props("flat dense wrap-cells").classes("w-full")
    table.props[":table-row-class-fn"] = "row => row.bad ? 'qk-row-bad' : ''"
    if place:
        keep_place(table, place)


def define_column(field: str, label: str, *, sortable: bool = False, wraps: bool = True) -> dict[str, object]:
    """Returns a column of a table. A narrow window has no headings, and shows the label in each cell instead."""
    style = f"--qk-column: '{label}'" + ("" if wraps else "; white-space: nowrap")
    column: dict[str, object] = {"name": field, "label": label, "field": field, "align": "left", "style": style}
    return column | {"sortable": True, ":sort": _COMPARE} if sortable else column


def keep_place(table: ui.table, place: str) -> None:
    """Opens a table at the page and in the order that the address holds, and keeps the address up to date."""
    address = get_address()
    order = address.get(f"{place}-order")
    table.props["rows-per-page-options"] = [PAGE]
    table.props["pagination"] = {
        "rowsPerPage": PAGE,
        "page": address.get_number(f"{place}-page"),
        "sortBy": order.removeprefix("-") or None,
        "descending": order.startswith("-"),
    }

    def save() -> None:
        chosen = table.pagination
        column = chosen.get("sortBy") or ""
        page = chosen.get("page", 1)
        order = f"-{column}" if column and chosen.get("descending") else column
        address.update({f"{place}-page": page if page > 1 else "", f"{place}-order": order})

    table.on_pagination_change(save)


def shown(value: object) -> str:
    """A value as text; nothing for None and empty ones."""
    if isinstance(value, datetime):
        return format_time(value)
    if isinstance(value, tuple | list):
        return ", ".join(map(shown, value))
    return "" if value is None else str(value)


async def first[Record](found: AsyncIterator[Record], limit: int = MAX_ROWS) -> list[Record]:
    """The first records of a listing."""
    records = []
    async for record in found:
        records.append(record)
        if len(records) == limit:
            break
    return records


def problem(error: Exception | str) -> Any:
    """A message that stays on the page."""
    return ui.label(str(error)).classes("text-negative").props('role="alert"')
