"""The page about one key: its settings, its versions, and what can be done with them."""

from collections.abc import Callable
from datetime import UTC, datetime

from nicegui import ui

from qkms_client.console import key_tools, timeline
from qkms_client.console.changes import buttons, of_key, of_version
from qkms_client.console.layout import PAGE, heading, legend, page_layout, shown
from qkms_client.console.live import Live
from qkms_client.console.monitor import Monitor
from qkms_client.descriptions.keys import describe_state, list_facts
from qkms_client.types import Key, KeyVersion, VersionState
from qkms_client.types.algorithms import ENCRYPTION, WITH_PUBLIC_KEY


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/keys/{key_id}")
    def key_page(key_id: str) -> None:
        limit = PAGE

        async def fetch() -> tuple[Key, list[KeyVersion], int]:
            key = await monitor.client.get_key(key_id, consistency=monitor.consistency)
            return key, await monitor.client.list_versions(key, consistency=monitor.consistency), limit

        def show_older() -> None:
            nonlocal limit
            limit += 4 * PAGE

        def draw(found: tuple[Key, list[KeyVersion], int]) -> None:
            key, versions, count = found
            _show_key(monitor, key, content.reload)
            _show_versions(monitor, key, versions[-count:], content.reload)
            if len(versions) > count:
                label = f"Show older versions ({len(versions) - count} more)"
                ui.button(label, on_click=show_older).props("flat no-caps")

        with page_layout("/keys", monitor):
            ui.label(key_id).classes("text-h5 qk-wrap").props('role="heading" aria-level="1"')
            content = Live(monitor, fetch, draw, lambda: limit)


def _show_key(monitor: Monitor, key: Key, reload: Callable[[], object]) -> None:
    labels = [("label", f"{name}={value}") for name, value in key.labels.items()]
    with ui.grid(columns="auto 1fr").classes("gap-x-6 gap-y-0"):
        for name, value in (*(list_facts(key) | {"state": describe_state(key).lower()}).items(), *labels):
            ui.label(name).classes("opacity-70")
            ui.label(shown(value)).classes("qk-wrap")
    with ui.row():
        buttons(monitor, of_key(monitor.client, key), key.key_id, reload)
        if describe_state(key) in ("ENABLED", "ACTIVE") and key.primary_version and key.algorithm in ENCRYPTION:
            key_tools.add_encryption_button(monitor, key)


def _show_versions(monitor: Monitor, key: Key, versions: list[KeyVersion], reload: Callable[[], object]) -> None:
    heading("Versions")
    if not versions:
        ui.label("none").classes("opacity-70")
        return
    ui.html(timeline.draw_versions(versions, datetime.now(UTC)), sanitize=False).classes("w-full qk-figure")
    legend(timeline.COLOURS, timeline.LEGEND)
    for version in reversed(versions):
        with ui.row().classes("items-center w-full"):
            state = timeline.describe_state(version)
            grade = f"grade {version.grade}, root epoch {version.root_epoch}"
            if version.protection_grade and version.protection_grade is not version.grade:
                grade += f", stored under a {version.protection_grade} root"
            ui.label(f"Version {version.version}: {state}, {grade}, created {shown(version.create_time)}")
            is_usable = version.state in (VersionState.ACTIVE, VersionState.DEACTIVATED)
            if is_usable and key.algorithm in WITH_PUBLIC_KEY:
                key_tools.add_public_key_button(monitor, key, version.version)
            buttons(monitor, of_version(monitor.client, key, version), f"version {version.version}", reload)
