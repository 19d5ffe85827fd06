"""The first page: the map, and what the root rests on."""

from nicegui import ui

from qkms.plurals import count_of
from qkms_client.console.frame.layout import heading, legend, listing, page_layout
from qkms_client.console.frame.live import follow
from qkms_client.console.map import site_map
from qkms_client.console.map.narrow_map import draw_narrow_map
from qkms_client.console.polling.monitor import Monitor
from qkms_client.console.polling.view import View
from qkms_client.descriptions.roots import (
    COLUMNS,
    LEGEND,
    describe_attempt,
    describe_hop,
    describe_path,
    describe_recovery_copy,
)
from qkms_client.types import RootEpoch


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/")
    def map_page() -> None:
        with page_layout("/", monitor):
            wide = ui.html(sanitize=False).classes("w-full qk-figure qk-wide")
            narrow = ui.html(sanitize=False).classes("w-full qk-figure qk-narrow")
            legend(site_map.COLOURS, site_map.LEGEND)
            heading("Root")
            follow(lambda: root_text(monitor), ui.label)
            follow(lambda: _read_path(monitor), _show_path)
            follow(lambda: site_map.draw_map(monitor), wide.set_content)
            follow(lambda: draw_narrow_map(monitor), narrow.set_content)


def root_text(view: View) -> str:
    """Describes how the active root epoch was seeded, or why there is none."""
    status = view.reference
    if status is None:
        return "Unknown until a node responds."
    root = status.active_root
    if root is None:
        why = "; ".join(filter(None, (describe_attempt(status), status.seeding)))
        return f"{why[0].upper()}{why[1:]}."
    count = len(root.qkd_key_ids)
    basis = count_of(count, "QKD key") if count else "no QKD keys"
    if root.qkd_key_ids:
        basis += f", with a QBER of at most {root.qber:.1%}" if root.qber < 1 else ", with an unknown QBER"
    relays = f", seen by the relays {', '.join(root.relays)}" if root.relays else ""
    waiting = f" The next one waits: {status.seeding}" if status.seeding else ""
    return f"Root epoch {root.epoch} has grade {root.grade} and rests on {basis}{relays}.{waiting}"


def _read_path(view: View) -> tuple[RootEpoch | None, str]:
    status = view.reference
    return (status.active_root, describe_recovery_copy(status)) if status else (None, "")


def _show_path(path: tuple[RootEpoch | None, str]) -> None:
    root, recovery_copy = path
    if root is None:
        return
    ui.label(describe_path(root))
    if root.path:
        listing(COLUMNS, list(map(describe_hop, root.path)), unwrapped=COLUMNS[:2])
        ui.label(LEGEND).classes("text-caption opacity-70")
    if recovery_copy:
        ui.label(recovery_copy).classes("text-weight-medium")
