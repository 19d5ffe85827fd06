"""The pages about keys: a search, and everything about one key."""

from collections.abc import Callable
from datetime import UTC, datetime

from nicegui import ui

from qkms_client.console import drawing
from qkms_client.console.changes import buttons, of_key, of_version
from qkms_client.console.layout import MAX_ROWS, PAGE, first, heading, page_layout, problem, shown
from qkms_client.console.monitor import POLL_INTERVAL_S, Monitor
from qkms_client.errors import QkmsError
from qkms_client.types import Key, KeyState, KeyVersion

_LINK = """<q-td :props="props">
  <a :href="'/keys/' + encodeURIComponent(props.value)">{{ props.value }}</a>
</q-td>"""
_COLUMNS = ("key", "algorithm", "state", "version", "next rotation", "labels")


def add_pages(monitor: Monitor) -> None:
    """Registers the pages."""
    client = monitor.client

    @ui.page("/keys")
    def keys_page() -> None:
        with page_layout("/keys"):
            with ui.row().classes("items-center w-full"):
                search = ui.input("Name begins with").props("outlined dense autofocus clearable")
                states = {None: "any state"} | {state: state.name.lower() for state in KeyState if state}
                state = ui.select(states, value=None).props("outlined dense").props('aria-label="state"')
                count = ui.label().classes("opacity-70")
            titles = [{"name": name, "label": name, "field": name, "align": "left"} for name in _COLUMNS]
            table = (
                ui.table(rows=[], columns=titles, row_key="key", pagination=PAGE).props("flat").classes("w-full")
            )
            table.add_slot("body-cell-key", _LINK)
            error_label = ui.label().classes("text-negative").props('role="alert"')
            seen: list[object] = []

            async def poll(*, again: bool = True) -> None:
                asked = (search.value or "", state.value, monitor.leader.revision if monitor.leader else 0)
                if seen == [asked] and not again:
                    return
                seen[:] = [asked]
                try:
                    found = await first(client.list_keys(prefix=asked[0], state=asked[1], page_size=MAX_ROWS))
                except QkmsError as error:
                    error_label.set_text(str(error))
                    return
                error_label.set_text("")
                count.set_text(
                    f"the first {MAX_ROWS} keys; search for the others"
                    if len(found) == MAX_ROWS
                    else f"{len(found)} keys"
                )
                table.rows = [_row(key) for key in found]

            search.on_value_change(lambda: poll())
            state.on_value_change(lambda: poll())
            ui.timer(POLL_INTERVAL_S, lambda: poll(again=False))

    @ui.page("/keys/{key_id}")
    async def key_page(key_id: str) -> None:
        with page_layout("/keys"):
            ui.label(key_id).classes("text-h5").props('role="heading" aria-level="1"')
            seen: list[object] = []

            @ui.refreshable
            async def content() -> None:
                try:
                    key = await client.get_key(key_id)
                    versions = await client.list_versions(key)
                except QkmsError as error:
                    problem(error)
                    return
                seen[:] = [key.revision]
                _show(monitor, key, versions, content.refresh)

            await content()

            async def follow() -> None:
                """Redraws the page after changes by others."""
                try:
                    if [(await client.get_key(key_id)).revision] != seen:
                        content.refresh()
                except QkmsError:
                    pass  # the content says so

            ui.timer(POLL_INTERVAL_S, follow)


def _row(key: Key) -> dict[str, object]:
    cells = (
        key.key_id,
        key.algorithm,
        key.state.name.lower(),
        str(key.primary_version or ""),
        shown(key.next_rotation_time),
        ", ".join(f"{name}={value}" for name, value in key.labels.items()),
    )
    return dict(zip(_COLUMNS, cells, strict=True))


def _show(monitor: Monitor, key: Key, versions: list[KeyVersion], refresh: Callable[[], object]) -> None:
    facts = [
        key.algorithm,
        key.state.name.lower(),
        f"rotated every {key.rotation_period}" if key.rotation_period else "rotated only on request",
        *(["exportable"] if key.exportable else []),
        *(["protected from deletion"] if key.deletion_protection else []),
        *(f"{name}={value}" for name, value in key.labels.items()),
    ]
    ui.label(", ".join(facts))
    with ui.row():
        buttons(of_key(monitor.client, key), key.key_id, refresh)
    heading("Versions")
    ui.html(drawing.versions(versions, datetime.now(UTC)), sanitize=False).classes("w-full")
    for version in reversed(versions):
        with ui.row().classes("items-center w-full"):
            state = version.state.name.lower().replace("_", " ")
            grade = f"grade {version.grade}, root epoch {version.root_epoch}"
            ui.label(f"Version {version.version}: {state}, {grade}, created {shown(version.create_time)}")
            buttons(of_version(monitor.client, key, version), f"version {version.version}", refresh)
