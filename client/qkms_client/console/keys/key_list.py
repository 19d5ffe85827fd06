"""The page that lists and searches keys."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from nicegui import ui

from qkms.plurals import count_of
from qkms_client.console.frame.address import get_address
from qkms_client.console.frame.layout import MAX_ROWS, PAGE, define_column, first, page_layout, shown
from qkms_client.console.frame.live import Live
from qkms_client.console.keys.key_states import explain_outage, find_primary, name_key_state
from qkms_client.console.keys.new_key import open_new_key_dialog
from qkms_client.console.polling.monitor import Monitor
from qkms_client.descriptions.inventory import COLUMNS
from qkms_client.descriptions.keys import describe_required_grade, is_fixed, name_deletion, name_quantum_safety
from qkms_client.errors import QkmsError
from qkms_client.types import Key, KeyState, KeyVersion, VersionState

_LINK = """<q-td :props="props">
  <a :href="'/keys/' + encodeURIComponent(props.value)">{{ props.value }}</a>
</q-td>"""
_STATES = {"": "not deleted"} | {state.name.lower(): state.name.lower() for state in KeyState if state}


@dataclass(frozen=True)
class _Listing:
    """How many keys were found, and the number and rows of one page."""

    total: int
    page: int
    rows: list[dict[str, object]]


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/keys")
    def keys_page() -> None:
        address = get_address()
        primaries = _Primaries(monitor)

        def read_view() -> tuple[str, str, int]:
            return address.get("prefix"), address.choose("state", _STATES), address.get_number("page")

        async def fetch() -> _Listing:
            prefix, state, page = read_view()
            found = monitor.client.list_keys(
                prefix=prefix.strip().removeprefix("keys/"),
                state=KeyState[state.upper()] if state else None,
                page_size=MAX_ROWS,
                consistency=monitor.consistency,
            )
            keys = await first(found)
            page = min(page, _count_pages(len(keys)))
            visible = keys[(page - 1) * PAGE :][:PAGE]
            return _Listing(
                len(keys), page, list(map(_describe, visible, await primaries.fetch(visible), strict=False))
            )

        def draw(found: _Listing) -> None:
            counted = count_of(found.total, "key") if found.total else "No key that you may see matches."
            is_cut = found.total == MAX_ROWS
            ui.label(f"the first {counted}; search for the others" if is_cut else counted).classes("opacity-70")
            if found.rows:
                names = [name for name in found.rows[0] if name != "bad"]
                titles = [define_column(name, name) for name in names]
                table = (
                    ui.table(rows=found.rows, columns=titles, row_key="key").props("flat dense").classes("w-full")
                )
                table.props[":table-row-class-fn"] = "row => row.bad ? 'qk-row-bad' : ''"
                table.add_slot("body-cell-key", _LINK)
            if found.total > PAGE:
                pages = ui.pagination(1, _count_pages(found.total), direction_links=True, value=found.page)
                pages.on_value_change(lambda: address.update({"page": pages.value}))

        with page_layout("/keys", monitor):
            with ui.row().classes("items-center w-full gap-2"):
                search = ui.input("Name begins with", value=address.get("prefix"))
                search.props("outlined dense autofocus clearable")
                search.on_value_change(lambda: address.update({"prefix": search.value, "page": ""}, replaces=True))
                state = ui.select(_STATES, value=address.choose("state", _STATES))
                state.props('outlined dense aria-label="state"')
                state.on_value_change(lambda: address.update({"state": state.value, "page": ""}))
                ui.space()
                ui.button("Create a key", on_click=lambda: open_new_key_dialog(monitor)).props("no-caps")
            Live(monitor, fetch, draw, read_view)


def _count_pages(total: int) -> int:
    return max(1, -(-total // PAGE))


class _Primaries:
    """The primary versions of keys. Each costs a call, so only those of visible keys are read, and kept."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        self._known: dict[object, KeyVersion | None] = {}

    async def fetch(self, keys: Sequence[Key]) -> list[KeyVersion | None]:
        """Returns None for a key whose primary version is missing or cannot be read."""
        status = self._monitor.reference
        # Rewrapping to another root epoch may lower a grade.
        epochs = tuple((use.epoch, use.version_count) for use in status.epoch_uses) if status else ()
        wrapping = epochs if len(epochs) > 1 else tuple(epoch for epoch, _ in epochs)
        slots = asyncio.Semaphore(5)

        async def fetch_one(key: Key) -> KeyVersion | None:
            name = key.name, key.revision, wrapping
            if name not in self._known:
                async with slots:
                    try:
                        self._known[name] = await self._read(key)
                    except QkmsError:
                        return None
            return self._known[name]

        return await asyncio.gather(*map(fetch_one, keys))

    async def _read(self, key: Key) -> KeyVersion | None:
        monitor = self._monitor
        for states in ((VersionState.ACTIVE,), ()) if key.primary_version else ():
            versions = await monitor.client.list_versions(key, states=states, consistency=monitor.consistency)
            if primary := find_primary(key, versions):
                return primary
        return None


def _describe(key: Key, primary: KeyVersion | None) -> dict[str, object]:
    return {
        "key": key.key_id,
        "state": name_key_state(key, primary),
        "algorithm": key.algorithm,
        "quantum-safe": name_quantum_safety(key),
        "grade": str(primary.grade) if primary else "unknown" if key.primary_version else "",
        "required grade": describe_required_grade(key),
        "primary": shown(key.primary_version or None),
        "since": shown(key.primary_time and key.primary_time.date()),
        "next rotation": "never"
        if is_fixed(key)
        else shown(key.next_rotation_time and key.next_rotation_time.date()),
        "deletion": name_deletion(key.protection.deletion) if key.protection else "",
        "labels": COLUMNS["labels"](key),
        "bad": key.state is KeyState.ENABLED and bool(explain_outage(key, primary)),
    }
