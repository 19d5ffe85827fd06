"""The page about one key: its settings, its versions, who uses them, and who may."""

from dataclasses import dataclass
from functools import partial

from nicegui import ui

from qkms_client.console.access.question import list_permissions
from qkms_client.console.frame.address import get_address
from qkms_client.console.frame.layout import PAGE, heading, notice, page_layout, shown
from qkms_client.console.frame.live import Live, is_transient
from qkms_client.console.keys import key_tools
from qkms_client.console.keys.change_dialog import add_buttons
from qkms_client.console.keys.changes import Change, of_key, of_version
from qkms_client.console.keys.key_states import (
    explain_outage,
    find_primary,
    find_purpose,
    name_key_state,
    name_state,
)
from qkms_client.console.keys.key_usage import add_usage
from qkms_client.console.polling.monitor import Monitor
from qkms_client.descriptions.keys import Facts, describe_state, list_facts, name_quantum_safety
from qkms_client.descriptions.versions import write_full_note
from qkms_client.errors import QkmsError
from qkms_client.types import Grade, Key, KeyVersion, VersionState
from qkms_client.types.algorithms import ENCRYPTION, WITH_PUBLIC_KEY


def add_page(monitor: Monitor) -> None:
    """Registers the page."""

    @ui.page("/keys/{key_id}")
    def key_page(key_id: str) -> None:
        with page_layout("/keys", monitor):
            _KeyPage(monitor, key_id)


@dataclass(frozen=True)
class _Found:
    """What the page shows. `facts` and `notes` have parts that change although the records stay equal."""

    key: Key
    versions: list[KeyVersion]
    facts: Facts
    notes: dict[int, str]


class _KeyPage:
    def __init__(self, monitor: Monitor, key_id: str) -> None:
        self._monitor = monitor
        self._key_id = key_id
        self._address = get_address()
        self._found: _Found | None = None
        ui.label(key_id).classes("text-h5 qk-wrap").props('role="heading" aria-level="1"')
        self._content = Live(monitor, self._fetch, self._draw, self._count_shown, every_s=15)
        with ui.column().classes("w-full gap-3") as self._more:
            heading("Who uses each version")
            add_usage(monitor, key_id, self._read_shown)
            heading("Who may use the key")
            client = monitor.client
            Live(
                monitor,
                lambda: client.list_permissions(key=key_id, consistency=monitor.consistency),
                list_permissions,
            )
        self._more.set_visibility(False)

    def _count_shown(self) -> int:
        return self._address.get_number("versions", PAGE)

    def _read_shown(self) -> tuple[Key, list[KeyVersion]] | None:
        found = self._found
        return (
            None
            if found is None
            else (found.key, [each for each in found.versions if each.version in found.notes])
        )

    async def _fetch(self) -> _Found:
        monitor = self._monitor
        try:
            key = await monitor.client.get_key(self._key_id, consistency=monitor.consistency)
            versions = await monitor.client.list_versions(key, consistency=monitor.consistency)
        except QkmsError as error:
            if not is_transient(error):  # as after a deletion: nothing that was read before holds any more
                self._found = None
                self._more.set_visibility(False)
            raise
        facts = list_facts(key) | {
            "state": name_key_state(key, find_primary(key, versions)),
            "quantum-safe": name_quantum_safety(key),
        }
        notes = {each.version: _write_note(key, each) for each in versions[-self._count_shown() :]}
        return _Found(key, versions, facts, notes)

    def _draw(self, found: _Found) -> None:
        self._found = found
        self._more.set_visibility(True)
        key = found.key
        description = key.labels.get("description") or f"A key for {find_purpose(key).work}."
        ui.label(description).classes("qk-wrap text-subtitle1")
        if outage := explain_outage(key, find_primary(key, found.versions)):
            notice("bad", outage)
        labels = [("label", f"{name}={value}") for name, value in sorted(key.labels.items())]
        with ui.grid(columns="auto 1fr").classes("gap-x-6 gap-y-0"):
            for name, value in (*found.facts.items(), *labels):
                ui.label(name).classes("opacity-70")
                ui.label(shown(value)).classes("qk-wrap")
        with ui.row().classes("gap-2"):
            add_buttons(self._monitor, self._offer, key.key_id, self._content.reload)
            if (
                describe_state(key) in ("ENABLED", "ACTIVE")
                and key.primary_version
                and key.algorithm in ENCRYPTION
            ):
                key_tools.add_encryption_button(self._monitor, key)
        heading("Versions")
        if not found.versions:
            ui.label("none").classes("opacity-70")
        for version in reversed(found.versions):
            if version.version in found.notes:
                self._draw_version(key, version, found.notes[version.version])
        if hidden := len(found.versions) - len(found.notes):
            show_more = partial(self._address.update, {"versions": len(found.notes) + 4 * PAGE}, replaces=True)
            ui.button(f"Show older versions ({hidden} more)", on_click=lambda: show_more()).props("flat no-caps")

    def _draw_version(self, key: Key, version: KeyVersion, note: str) -> None:
        number = version.version
        with ui.row().classes("items-center w-full gap-2 qk-version"):
            with ui.column().classes("gap-0").style("flex: 1 1 20rem"):
                grade = f"grade {version.grade}, root epoch {version.root_epoch}"
                ui.label(f"Version {number}: {name_state(version)}, {grade}, created {shown(version.create_time)}")
                if note:
                    ui.label(note).classes("qk-wrap text-weight-medium")
            if (
                version.state in (VersionState.ACTIVE, VersionState.DEACTIVATED)
                and key.algorithm in WITH_PUBLIC_KEY
            ):
                key_tools.add_public_key_button(self._monitor, key, number)
            add_buttons(
                self._monitor,
                partial(self._offer, number),
                f"version {number} of {key.key_id}",
                self._content.reload,
            )

    def _offer(self, number: int | None = None) -> list[Change]:
        """Returns the changes that fit the key as it was last read, or one of its versions."""
        if self._found is None:
            return []
        key, versions = self._found.key, self._found.versions
        client = self._monitor.client
        if number is None:
            return of_key(client, key, versions)
        version = next((each for each in reversed(versions) if each.version == number), None)
        return of_version(client, key, versions, version, self._monitor.responding.values()) if version else []


def _write_note(key: Key, version: KeyVersion) -> str:
    """Returns the note of `qkms keys versions`, after what else explains the version's state."""
    parts = []
    if version.compromise_time is not None:
        parts.append(f"compromised since {shown(version.compromise_time)}")
    if version.state is VersionState.DEACTIVATED and version.version != key.primary_version:
        parts.append("replaced by a later version")
    if version.version < key.min_decrypt_version and version.state is not VersionState.DESTROYED:
        parts.append(f"unusable, because the key's minimum is version {key.min_decrypt_version}")
    if version.grade not in (Grade.IMPORTED, Grade.CLASSICAL) and version.protection_grade not in (
        Grade.UNSPECIFIED,
        version.grade,
    ):
        parts.append(f"stored under a {version.protection_grade} root")
    return "; ".join(filter(None, (*parts, write_full_note(version, shown))))
