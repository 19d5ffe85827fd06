"""The page that lists and searches keys."""

import asyncio
from collections.abc import Sequence

from nicegui import ui

from qkms.plurals import count_of
from qkms_client.console.layout import MAX_ROWS, PAGE, first, page_layout, shown
from qkms_client.console.live import Live
from qkms_client.console.monitor import Monitor
from qkms_client.console.new_key import open_new_key_dialog
from qkms_client.descriptions.keys import describe_required_grade, describe_state, is_fixed, name_deletion
from qkms_client.errors import QkmsError
from qkms_client.types import Key, KeyState, VersionState

_LINK = """<q-td :props="props">
  <a :href="'/keys/' + encodeURIComponent(props.value)">{{ props.value }}</a>
</q-td>"""
_COLUMNS = (
    "key",
    "algorithm",
    "state",
    "version",
    "grade",
    "required grade",
    "deletion",
    "next rotation",
    "labels",
)
_Listing = tuple[int, list[dict[str, str]]]
"""How many keys were found, and the rows of one page."""


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/keys")
    def keys_page() -> None:
        grades = _Grades(monitor)

        async def fetch() -> _Listing:
            prefix = (search.value or "").strip().removeprefix("keys/")
            keys = await first(
                monitor.client.list_keys(
                    prefix=prefix, state=state.value, page_size=MAX_ROWS, consistency=monitor.consistency
                )
            )
            visible = keys[((pages.value or 1) - 1) * PAGE :][:PAGE]
            return len(keys), list(map(_describe, visible, await grades.fetch(visible)))

        def draw(found: _Listing) -> None:
            total, rows = found
            pages.max = max(1, -(-total // PAGE))
            pages.set_value(min(pages.value or 1, pages.max))
            pages.set_visibility(total > PAGE)
            counted = count_of(total, "key")
            count.set_text(f"the first {counted}; search for the others" if total == MAX_ROWS else counted)
            if rows:
                titles = [{"name": name, "label": name, "field": name, "align": "left"} for name in _COLUMNS]
                table = ui.table(rows=rows, columns=titles, row_key="key").props("flat dense").classes("w-full")
                table.add_slot("body-cell-key", _LINK)

        with page_layout("/keys", monitor):
            with ui.row().classes("items-center w-full"):
                search = ui.input("Name begins with").props("outlined dense autofocus clearable")
                states = {None: "any state"} | {state: state.name.lower() for state in KeyState if state}
                state = ui.select(states, value=None).props("outlined dense").props('aria-label="state"')
                count = ui.label().classes("opacity-70")
                ui.space()
                ui.button("Create a key", on_click=lambda: open_new_key_dialog(monitor)).props("no-caps")
            Live(monitor, fetch, draw, lambda: (search.value, state.value, pages.value))
            pages = ui.pagination(1, 1, direction_links=True)
            pages.set_visibility(False)


class _Grades:
    """The grades of primary versions. Each costs a call, so only those of visible keys are read, and kept."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        self._known: dict[object, str] = {}

    async def fetch(self, keys: Sequence[Key]) -> list[str]:
        status = self._monitor.reference
        # Rewrapping to another root epoch may lower a grade.
        epochs = tuple((use.epoch, use.version_count) for use in status.epoch_uses) if status else ()
        wrapping = epochs if len(epochs) > 1 else tuple(epoch for epoch, _ in epochs)
        slots = asyncio.Semaphore(5)

        async def fetch_one(key: Key) -> str:
            name = key.name, key.revision, wrapping
            if name not in self._known:
                async with slots:
                    try:
                        self._known[name] = await self._read(key)
                    except QkmsError:
                        return "unknown"
            return self._known[name]

        return await asyncio.gather(*map(fetch_one, keys))

    async def _read(self, key: Key) -> str:
        if not key.primary_version:
            return ""
        for states in ((VersionState.ACTIVE,), ()):
            versions = await self._monitor.client.list_versions(
                key, states=states, consistency=self._monitor.consistency
            )
            for version in versions:
                if version.version == key.primary_version:
                    return str(version.grade)
        return ""


def _describe(key: Key, grade: str) -> dict[str, str]:
    cells = (
        key.key_id,
        key.algorithm,
        describe_state(key).lower(),
        str(key.primary_version or ""),
        grade,
        describe_required_grade(key),
        name_deletion(key.protection.deletion) if key.protection else "",
        "never" if is_fixed(key) else shown(key.next_rotation_time),
        ", ".join(f"{name}={value}" for name, value in key.labels.items()),
    )
    return dict(zip(_COLUMNS, cells, strict=True))
